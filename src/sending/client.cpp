#include "sending/client.hpp"

#include <chrono>
#include <exception>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "message/ordered.hpp"
#include "sending/chosen_id.hpp"
#include "sending/client_state.hpp"
#include "sending/ordered_publisher.hpp"
#include "sending/window_publisher.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {

client::client(const std::string& url, client_options options) : state_(std::make_unique<state>(std::move(options))) {
  state_->options.lim.lock_patience = state_->options.publish_deadline;  // a first send declares its queue
  state_->broker = open_transport(url, state_->events, state_->options.lim, store_need::later);
  state_->keeps_results = state_->broker->results() != nullptr;
  state_->makes_queue = state_->broker->behaviour().reply_queues;
  state_->has_store = state_->makes_queue && state_->keeps_results;
}

client::~client() { close(std::chrono::milliseconds(0)); }

std::string client::where() const { return state_->broker->where(); }
health client::how_it_is() const { return state_->broker->how_it_is(); }

abilities client::get_abilities() const {
  transport& t = *state_->broker;
  abilities can{t.behaviour()};
  can.keeps_results = t.results() != nullptr;
  can.keeps_records = can.keeps_results && t.results()->wants_records();
  can.has_transactions = t.transactions() != nullptr;
  can.keeps_gates = t.gates() != nullptr;
  return can;
}

published client::publish(const envelope& e, std::string_view lines, std::uint32_t jobs) {
  if (e.is_too_small_for(lines)) return publish(e.for_large(), lines, jobs);
  state& s = *state_;
  s.check_open();
  s.prepare(e);
  std::promise<std::pair<published, publish_outcome>> answered;
  s.broker->lend_thread([&] {
    s.publish(e, lines, jobs, clock::now(), [&answered](const published& message, const publish_outcome& outcome) {
      answered.set_value({message, outcome});
    });
  });
  auto [message, outcome] = answered.get_future().get();
  if (outcome.status != publish_status::accepted) throw_outcome(outcome);
  return message;
}

sent_job client::send(const envelope& e, std::string_view group, std::string_view line,
                      const std::function<void()>& check) {
  state& s = *state_;
  struct awaited {
    staggered_wakeup::waiter sender;
    sent_job job;
    publish_outcome outcome;
  };
  const auto answer = std::make_shared<awaited>();  // it may come after `check` has ended this call
  const auto hand_over = [&] {
    s.hand_over(e, group, line,
                [&s, answer](const published& message, std::uint32_t number, const publish_outcome& outcome) {
                  answer->job = {message, number, outcome.existing};
                  answer->outcome = outcome;
                  s.senders.answered(answer->sender);
                });
  };
  // This thread only waits for the answer, so the transport may use it to store the job: docs/adr/0024.
  s.broker->lend_thread(std::cref(hand_over));
  s.senders.wait(answer->sender, check);
  if (answer->outcome.status != publish_status::accepted) throw_outcome(answer->outcome);
  return std::move(answer->job);
}

void client::send_soon(const envelope& e, std::string_view group, std::string_view line,
                       std::function<void(sent_job, std::exception_ptr)> then) {
  state_->hand_over(
      e, group, line,
      [then = std::move(then)](const published& message, std::uint32_t number, const publish_outcome& outcome) {
        std::exception_ptr failed;
        if (outcome.status != publish_status::accepted) {
          try {
            throw_outcome(outcome);
          } catch (...) {
            failed = std::current_exception();
          }
        }
        then({message, number, outcome.existing}, failed);
      });
}

void client::state::hand_over(const envelope& e, std::string_view group, std::string_view line,
                              coalescer::on_sent then) {
  if (e.is_too_small_for(line)) return hand_over(e.for_large(), group, line, std::move(then));
  check_open();
  if (e.once.replaces && broker->index() == nullptr) {
    throw unsupported(
        "cannot replace a waiting job: " + broker->where() +
        " cannot change its jobs; add ?results=postgresql://… or ?results=sqlite:///… to the URL, for workers too");
  }
  if (!e.turn.empty()) check_turns();
  if (!e.once.key.empty()) check_claims();
  if (!e.chosen_id.empty() && !keeps_results && !e.id_is_label) {
    throw unsupported("cannot send a job with the id \"" + e.chosen_id + "\": " + broker->where() +
                      " cannot tell whether another job has it; leave out the id, or add ?results=postgresql://… or "
                      "?results=redis://… to the URL, for workers too");
  }
  // Two calls, because a single call with a condition inside would copy the envelope of each job.
  const bool claims_id = !e.chosen_id.empty() && e.once.key.empty() && keeps_results;
  const bool taken = claims_id ? one_by_one.send(claiming_id(e), group, line, std::move(then))
                               : one_by_one.send(e, group, line, std::move(then));
  if (!taken) {
    throw leveret::closed("the connection to " + broker->where() + " was closed; open a new one");
  }
}

std::unique_ptr<batch_publisher> client::start_batch(const envelope& e) {
  state& s = *state_;
  s.check_open();
  s.prepare(e);
  return make_window_publisher(
      s.options, s.batch_bytes(e),
      [&s, e](std::string_view lines, std::uint32_t jobs,
              std::function<void(const publish_outcome&)> then) -> published {
        const envelope to = e.is_too_small_for(lines) ? e.for_large() : e;
        if (to.queue != e.queue) s.prepare(to);
        const std::uint32_t shard = s.take_shard(to);
        message m = s.compose(to, shard, lines, jobs);
        published out{m.id, jobs};
        if (!m.reply.empty()) s.want(m.id);
        std::vector<message> one;
        one.push_back(std::move(m));
        s.ask([&](transport& t) {
          t.publish(std::move(one), s.publish_deadline(),
                    [&s, to, shard, then = std::move(then)](const std::vector<publish_outcome>& outcomes) {
                      if (to.shards > 1) s.shards.answered(to.queue, shard);
                      then(outcomes.front());
                    });
        });
        return out;
      });
}

std::unique_ptr<ordered_batch> client::start_ordered_batch(const envelope& e) {
  state& s = *state_;
  s.check_open();
  const auto to = [e](std::uint32_t shard) {
    envelope one = e;
    one.shards = 1;
    one.queue = ordered_queue(e.queue, shard);
    return one;
  };
  auto batch = std::make_unique<ordered_batch>(
      s.batch_bytes(e), s.options.lim.confirm_window_bytes, [&s, to](std::uint32_t shard) { s.prepare(to(shard)); },
      [&s, to](std::uint32_t shard, std::string_view lines, std::uint32_t jobs,
               std::function<void(const publish_outcome&)> then) {
        const message m = s.compose(to(shard), 0, lines, jobs);
        if (!m.reply.empty()) s.want(m.id);
        s.publish(m, {m.id, jobs}, s.publish_deadline(), true,
                  [then = std::move(then)](const published&, const publish_outcome& outcome) { then(outcome); });
        return m.id;
      });
  // RabbitMQ's workers can pass a queue on only after a message. At most once a second, because it takes round trips.
  const unix_ms second = wall_clock_now() / 1000;
  if (s.broker->behaviour().pushes_messages && s.small_start_second.exchange(second) != second) batch->start_small();
  return batch;
}

void client::close(std::chrono::milliseconds grace) {
  state& s = *state_;
  s.one_by_one.close();
  {
    const std::unique_lock<std::shared_mutex> nobody_asks(s.gate);
    const std::lock_guard<std::mutex> lock(s.mutex);
    if (s.closed) return;
    s.closed = true;
    s.results_came.notify_all();
  }
  s.broker->close(clock::now() + grace);
  s.events.stop();
  s.senders.release();
}

}  // namespace leveret::core
