// Makes messages from jobs and publishes them. First it makes sure that the queue and the address for results exist.
#include <algorithm>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/id_since.hpp"
#include "gates/turns.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "message/shards.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {

bool client::state::declare(const std::string& queue, const std::function<void(maybe_failure)>& then) {
  {
    const std::lock_guard<std::mutex> lock(mutex);
    if (declared.count(queue) != 0) return true;
  }
  ask_or_fail(
      [&](transport& t) {
        const auto done = [this, queue, then](maybe_failure why) {
          if (!why) {
            const std::lock_guard<std::mutex> lock(mutex);
            declared.insert(queue);
          }
          then(std::move(why));
        };
        t.declare(queue, [&t, queue, done](const transport::declared&, maybe_failure why) {
          if (why || !needs_fact(queue)) {
            done(std::move(why));
          } else {
            // Workers find the queue by this fact.
            t.facts().set_facts({fact{std::string(kPriorityFact) + queue, "{}"}}, done);
          }
        });
      },
      then);
  return false;
}

bool client::state::declare_shards(const envelope& e, std::uint32_t shard,
                                   const std::function<void(maybe_failure)>& then) {
  {
    const std::lock_guard<std::mutex> lock(mutex);
    const auto found = declared_shards.find(e.queue);
    if (found != declared_shards.end() && found->second >= e.shards) return true;
  }
  for (; shard < e.shards; ++shard) {
    const auto go_on = [this, e, shard, then](maybe_failure why) {
      if (why || declare_shards(e, shard + 1, then)) then(std::move(why));
    };
    if (!declare(shard_queue(e.queue, shard), go_on)) return false;
  }
  const std::lock_guard<std::mutex> lock(mutex);
  std::uint32_t& known = declared_shards[e.queue];
  known = std::max(known, e.shards);
  return true;
}

bool client::state::declare_all(const envelope& e, const std::function<void(maybe_failure)>& then) {
  return e.shards == 1 ? declare(e.queue, then) : declare_shards(e, 0, then);
}

bool client::state::prepare(const envelope& e, const std::function<void(maybe_failure)>& then) {
  const bool results = wants_results(e);
  const auto with_reply = [this, results, then](maybe_failure why) {
    if (why || !results || make_reply(then)) then(std::move(why));
  };
  if (!e.ended.empty()) {
    // This comes first, because a job may end before its sender continues.
    const auto with_notices = [this, e, results, then, with_reply](maybe_failure why) {
      if (why || (declare_all(e, with_reply) && (!results || make_reply(then)))) then(std::move(why));
    };
    if (!declare(e.ended, with_notices)) return false;
  }
  return declare_all(e, with_reply) && (!results || make_reply(then));
}

void client::state::prepare(const envelope& e) {
  std::promise<maybe_failure> ready;
  if (prepare(e, [&ready](maybe_failure why) { ready.set_value(std::move(why)); })) return;
  if (const maybe_failure why = ready.get_future().get()) throw_error(why->code, why->text);
}

// RabbitMQ tells its limit only when it refuses a message. It checks the size before it looks for the queue.
void client::state::check_size(const std::string& queue, std::size_t bytes) {
  if (bytes <= accepted_bytes || !broker->behaviour().pushes_messages) return;
  message trial;
  trial.id = make_message_id(events.wall(), random);
  trial.queue = queue + " (checking the size of a child)";
  trial.data = body(std::string(bytes + kBatchBytes, ' '));
  const auto answer = wait_for<publish_outcome>([&](transport& t, const auto& then) {
    t.publish({trial}, publish_deadline(), [then](const auto& outcomes) { then(outcomes.front(), std::nullopt); });
  });
  if (answer.why.code != errc::not_found) throw_error(answer.why.code, answer.why.text);
  accepted_bytes = trial.data.size();
}

void client::state::publish(const envelope& e, std::string_view lines, std::uint32_t jobs, clock::time_point since,
                            const on_answer& then) {
  const clock::time_point deadline = since + options.publish_deadline;
  const std::uint32_t shard = take_shard(e);
  message m = compose(e, shard, lines, jobs);
  const bool chosen = !e.chosen_id.empty();
  const published made{chosen ? e.chosen_id : m.id, chosen && keeps_results ? 0 : jobs};
  bool is_waived = false;
  if (has_store && !m.reply.empty()) {
    const std::lock_guard<std::mutex> lock(mutex);
    // The result of a chosen id is always looked up. Its push only tells when the job's progress can be dropped.
    is_waived = chosen ? progress.empty() : !options.takes_results || looks.waive();
  }
  if (is_waived) m.headers.push_back({kHeaderNoPush, "1"});
  if (!m.reply.empty() && made.jobs != 0) want(made.id, chosen ? id_since(m.data.view()) : 0, is_waived);
  if (e.shards == 1) {
    publish(m, made, deadline, true, then);
    return;
  }
  publish(m, made, deadline, true,
          [this, queue = e.queue, shard, then](const published& message, const publish_outcome& outcome) {
            shards.answered(queue, shard);
            then(message, outcome);
          });
}

void client::state::publish(const message& m, const published& made, clock::time_point deadline, bool again,
                            const on_answer& then) {
  const auto failed = [this, made, then](const maybe_failure& why) {
    unwant(made.id);
    then(made, {publish_status::unknown, *why, {}});
  };
  std::vector<message> one{m};  // shares the body, does not copy it
  ask_or_fail(
      [&](transport& t) {
        t.publish(std::move(one), deadline,
                  [this, m, made, deadline, again, then, failed](const std::vector<publish_outcome>& outcomes) {
                    const publish_outcome& outcome = outcomes.front();
                    const bool gone =
                        outcome.status == publish_status::refused && outcome.why.code == errc::not_found && again;
                    if (!outcome.existing.empty() && m.find_header(kHeaderReplaces) != nullptr) {
                      return replace({m, made, deadline, then}, outcome.existing);
                    }
                    if (!gone) {
                      const bool stored = outcome.status == publish_status::accepted && outcome.existing.empty();
                      if (!stored) unwant(made.id);
                      if (stored && options.on_publish && claim_of(m)) options.on_publish(m);
                      then(made, outcome);
                      return;
                    }
                    // This client declared the queue, but it was deleted since. Declares it again.
                    {
                      const std::lock_guard<std::mutex> lock(mutex);
                      declared.erase(m.queue);
                    }
                    const auto go_on = [this, m, made, deadline, then, failed](const maybe_failure& why) {
                      why ? failed(why) : publish(m, made, deadline, false, then);
                    };
                    if (declare(m.queue, go_on)) go_on({});
                  });
      },
      failed);
}

message client::state::compose(const envelope& e, std::uint32_t shard, std::string_view lines, std::uint32_t jobs,
                               bool staged) {
  message m;
  m.id = e.id.empty() ? make_message_id(events.wall(), random) : e.id;
  m.queue = shard_queue(e.queue, shard);
  if (e.shards > 1 && shard == 0) m.headers.push_back({kHeaderShards, std::to_string(e.shards)});
  if (e.chosen_id.empty()) {
    m.data = body(lines);
  } else {
    std::string line(lines);
    set_id_since(line, ids.for_job(events.wall()));
    m.data = body(line);
  }
  m.jobs = jobs;
  m.due = e.due;
  m.priority = e.priority;
  m.reply = reply_of(e);
  if (!e.ended.empty()) m.headers.push_back({kHeaderEnded, e.ended});
  if (e.max_crashes != 0) m.headers.push_back({kHeaderMaxCrashes, std::to_string(e.max_crashes)});
  if (!e.once.key.empty()) {
    const claim c{e.once.until, events.wall() + e.once.window.count(),
                  make_job_id(e.chosen_id.empty() ? m.id : e.chosen_id, 1), e.once.key};
    m.headers.push_back({kHeaderClaim, claim_text(c)});
    if (e.once.replaces) m.headers.push_back({kHeaderReplaces, m.id});
  }
  if (options.on_publish && e.once.key.empty() && !staged) options.on_publish(m);
  if (!e.turn.empty()) ask_for_turn(m, e.turn);
  return m;
}

}  // namespace leveret::core
