// The part of client.hpp that queries and changes queues and jobs at the broker: counts, dead jobs, pages of messages,
// cancellations, reports of workers, facts, leaders.
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <thread>
#include <unordered_set>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "message/ids.hpp"
#include "sending/answer.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {

namespace {

/// Waits until the operation that `ask` starts is done.
void wait_done(const std::function<void(const transport::done&)>& ask) {
  std::promise<maybe_failure> told;
  ask([&told](maybe_failure why) { told.set_value(std::move(why)); });
  if (const maybe_failure why = told.get_future().get()) throw_error(why->code, why->text);
}

/// Cancellations and `id_since` have times in milliseconds. After this call, times are later than all before it.
void wait_for_next_millisecond() { std::this_thread::sleep_for(std::chrono::milliseconds(1)); }

/// Tells which of the dead jobs that a transport offers are meant. It offers all if it gets no ids.
auto meant_dead(const std::vector<std::string>& ids, bool all, const std::vector<std::string>& cursors) {
  const auto listed = std::make_shared<const std::unordered_set<std::string>>(cursors.begin(), cursors.end());
  return [listed, all, none = ids.empty()](const browse_entry& entry) {
    return all || (!none && (listed->empty() || listed->count(entry.cursor) != 0));
  };
}

}  // namespace

void client::declare(const std::string& queue) {
  state_->check_open();
  {
    const std::lock_guard<std::mutex> lock(state_->mutex);
    state_->declared.erase(queue);
  }
  state_->prepare({queue, 0, 0, false});
}

std::vector<queue_stats> client::stats(const std::string& queue) {
  const auto wait = answer<std::vector<queue_stats>>::make();
  state_->ask([&](transport& t) { t.stats(queue, wait->callback(wait)); });
  return wait->get();
}

std::vector<queue_stats> client::glance(const std::string& queue) {
  const auto wait = answer<std::vector<queue_stats>>::make();
  state_->ask([&](transport& t) { t.glance(queue, wait->callback(wait)); });
  return wait->get();
}

browse_page client::dead(const std::string& queue, const std::string& cursor, std::size_t limit) {
  const auto wait = answer<browse_page>::make();
  state_->ask([&](transport& t) { t.browse_dead(queue, cursor, limit, wait->callback(wait)); });
  return wait->get();
}

browse_page client::find_dead(const std::string& queue, const std::vector<std::string>& ids, std::size_t enough) {
  const auto wait = answer<browse_page>::make();
  state_->ask([&](transport& t) { t.find_dead(queue, ids, enough, wait->callback(wait)); });
  return wait->get();
}

std::uint64_t client::purge(const std::string& queue) {
  const auto wait = answer<std::uint64_t>::make();
  state_->ask([&](transport& t) { t.purge(queue, wait->callback(wait)); });
  return wait->get();
}

void client::check_access(const std::string& queue) {
  wait_done([&](const transport::done& then) { state_->ask([&](transport& t) { t.check_access(queue, then); }); });
}

message_page client::browse(const browse_query& query) {
  const auto wait = answer<message_page>::make();
  state_->ask([&](transport& t) { t.browse(query, wait->callback(wait)); });
  return wait->get();
}

std::uint64_t client::replay(const std::string& queue, const std::vector<std::string>& ids, bool all,
                             const std::vector<std::string>& cursors) {
  state& s = *state_;
  s.prepare({queue, 0, 0, false});
  const unix_ms asked = s.events.wall();
  wait_for_next_millisecond();
  const auto decide = [meant = meant_dead(ids, all, cursors), queue, asked, &s](const browse_entry& entry) {
    dead_fate fate;
    if (!meant(entry)) return fate;
    std::optional<replayed_job> job = replay_record(entry.record);
    if (!job) return fate;
    const unix_ms now = s.events.wall();
    renew_id_since(job->id, job->line, s.ids.for_job(now));
    fate.stays = false;
    message m;
    m.id = make_message_id(now, s.random);  // not after its id_since, as that of a send
    m.queue = queue;
    m.data = body(job->line + "\n");
    m.jobs = 1;
    m.due = asked;  // otherwise its wait would be measured from the time in its id
    m.reply = job->reply;
    if (!job->claim.empty()) m.headers.push_back({kHeaderClaim, job->claim});
    if (!job->ended.empty()) m.headers.push_back({kHeaderEnded, job->ended});
    if (!job->max_crashes.empty()) m.headers.push_back({kHeaderMaxCrashes, job->max_crashes});
    fate.publish = std::move(m);
    return fate;
  };
  const auto wait = answer<std::uint64_t>::make();
  s.ask([&](transport& t) {
    t.revise_dead(queue, all ? std::vector<std::string>() : ids, decide, wait->callback(wait));
  });
  return wait->get();
}

std::uint64_t client::drop_dead(const std::string& queue, const std::vector<std::string>& ids, bool all,
                                const std::vector<std::string>& cursors) {
  const auto decide = [meant = meant_dead(ids, all, cursors)](const browse_entry& entry) {
    dead_fate fate;
    fate.stays = !meant(entry);
    return fate;
  };
  const auto wait = answer<std::uint64_t>::make();
  state_->ask([&](transport& t) {
    t.revise_dead(queue, all ? std::vector<std::string>() : ids, decide, wait->callback(wait));
  });
  return wait->get();
}

// The sender's clock may be ahead of this one. The store has its time in the note of the send.
unix_ms client::state::time_for_chosen(const std::vector<std::string>& chosen) {
  unix_ms now = events.wall();
  if (!chosen.empty() && keeps_results) {
    const auto noted = answer<std::vector<result_chunk>>::make();
    ask([&](transport& t) { t.fetch(chosen, noted->callback(noted)); });
    for (result_chunk& note : noted->get()) now = std::max(now, take_mark(note));
  }
  return ids.for_cancellation(now);
}

std::vector<bool> client::cancel(const std::vector<std::string>& job_ids, bool terminate) {
  std::vector<bool> ended = cancel_only(job_ids, terminate);
  if (get_capabilities().gates && !job_ids.empty()) cancel_children(job_ids, terminate);
  return ended;
}

std::vector<bool> client::cancel_only(const std::vector<std::string>& job_ids, bool terminate) {
  std::vector<cancellation> jobs;
  jobs.reserve(job_ids.size());
  std::vector<std::string> chosen;
  for (const std::string& id : job_ids) {
    cancellation job;
    job.id = id;
    job.terminate = terminate;
    std::string_view root;
    if (!split_job_id(id, root, job.line)) {
      throw std::invalid_argument("cannot cancel \"" + id + "\": that is not a job id (<message id>/<line>)");
    }
    job.message_id = root;
    if (!is_unique_id(root)) chosen.emplace_back(root);
    append_cancelled_result(job.result, job.line);
    jobs.push_back(std::move(job));
  }
  const unix_ms now = state_->time_for_chosen(chosen);
  for (cancellation& job : jobs) job.not_before = now;
  const auto wait = answer<std::vector<cancel_outcome>>::make();
  state_->ask([&](transport& t) { t.cancel(std::move(jobs), wait->callback(wait)); });
  std::vector<bool> ended;
  for (const cancel_outcome outcome : wait->get()) ended.push_back(outcome == cancel_outcome::ended);
  if (!chosen.empty()) wait_for_next_millisecond();
  return ended;
}

bool client::end_delay(const std::string& queue, const std::string& message_id) {
  const auto wait = answer<bool>::make();
  state_->ask([&](transport& t) { t.end_delay(queue, message_id, wait->callback(wait)); });
  return wait->get();
}

std::vector<report> client::known(const std::string& kind, const std::string& id) {
  const auto wait = answer<std::vector<report>>::make();
  state_->ask([&](transport& t) { t.known(kind, id, wait->callback(wait)); });
  return wait->get();
}

void client::set_facts(std::vector<fact> changes) {
  wait_done(
      [&](const transport::done& then) { state_->ask([&](transport& t) { t.set_facts(std::move(changes), then); }); });
}

changed_facts client::facts(std::int64_t after) {
  const auto wait = answer<changed_facts>::make();
  state_->ask([&](transport& t) { t.facts(after, wait->callback(wait)); });
  return wait->get();
}

bool client::lead(const std::string& role) {
  const auto wait = answer<bool>::make();
  state_->ask([&](transport& t) { t.lead(role, wait->callback(wait)); });
  return wait->get();
}

void client::stop_leading(const std::string& role) {
  wait_done([&](const transport::done& then) { state_->ask([&](transport& t) { t.stop_leading(role, then); }); });
}

}  // namespace leveret::core
