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
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "sending/answer.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"
#include "sending/early_ender.hpp"
#include "sending/job_eraser.hpp"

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
  const capabilities can = get_capabilities();
  if (!is_dead_queue(queue)) return early_ender(*this).purge(queue);
  if (can.records || can.gates) return drop_dead(std::string(without_dead(queue)), {}, true);
  return state_->wait_for<std::uint64_t>([&](transport& t, const auto& then) { t.purge(queue, then); });
}

void client::check_access(const std::string& queue) {
  wait_done([&](const transport::done& then) { state_->ask([&](transport& t) { t.check_access(queue, then); }); });
}

message_page client::browse(const browse_query& query) {
  const auto wait = answer<message_page>::make();
  state_->ask([&](transport& t) { t.browse(query, wait->callback(wait)); });
  return wait->get();
}

found_messages client::find_message(const message_search& search) {
  return state_->wait_for<found_messages>([&](transport& t, const auto& then) { t.find_message(search, then); });
}

record_page client::read_records(const std::string& part, const std::string& cursor) {
  return state_->wait_for<record_page>([&](transport& t, const auto& then) { t.read_records(part, cursor, then); });
}

std::vector<erase_outcome> client::erase(const std::vector<std::string>& job_ids,
                                         const std::vector<std::string>& queues) {
  return job_eraser(*this).erase(job_ids, queues);
}

std::vector<result_chunk> client::state::stored_chunks(const std::vector<std::string>& ids) {
  if (!keeps_results || ids.empty()) return {};
  return wait_for<std::vector<result_chunk>>([&](transport& t, const auto& then) { t.fetch(ids, then); });
}

void client::state::push_results(std::vector<result_chunk> results) {
  if (!makes_queue || results.empty()) return;
  std::promise<void> pushed;
  ask([&](transport& t) { t.push_results(std::move(results), [&pushed] { pushed.set_value(); }); });
  pushed.get_future().wait();
}

// The sender's clock may be ahead of this one. The store has its time in the note of the send.
unix_ms client::state::time_for_chosen(const std::vector<std::string>& chosen) {
  unix_ms now = events.wall();
  for (result_chunk& note : stored_chunks(chosen)) now = std::max(now, take_mark(note));
  return ids.for_cancellation(now);
}

std::vector<bool> client::cancel(const std::vector<std::string>& job_ids, bool terminate,
                                 const std::vector<std::string>& message_ids) {
  std::vector<bool> ended = cancel_only(job_ids, terminate, message_ids);
  if (get_capabilities().gates && !job_ids.empty()) cancel_children(job_ids, terminate);
  return ended;
}

std::vector<bool> client::cancel_only(const std::vector<std::string>& job_ids, bool terminate,
                                      const std::vector<std::string>& message_ids) {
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
  std::vector<bool> ended = early_ender(*this).cancel(jobs, message_ids);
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
