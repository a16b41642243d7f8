#include "worker/intake/paused_cancellations.hpp"

#include <algorithm>
#include <chrono>
#include <set>
#include <utility>

#include "codec/caught.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/signing.hpp"

namespace leveret::core {
namespace {

/// Longer than a worker needs to learn of a pause.
constexpr std::chrono::seconds kLookForReturnedJobs{1};
/// The jobs of older cancellations stay until their pause ends. A worker may know millions of those.
constexpr std::chrono::milliseconds kRecentCancellation = std::chrono::hours(1);
constexpr std::size_t kCancelledAtOnce = 200;

std::string first_message_in(const std::string& job) { return job.substr(0, job.rfind('/')); }

}  // namespace

bool paused_cancellations::is_recent(const cancelled_job& job) const {
  return job.time >= c_.events.wall() - kRecentCancellation.count();
}

void paused_cancellations::forget_old() {
  while (!recent_.empty() && !is_recent(recent_.front())) recent_.pop_front();
}

void paused_cancellations::hear_of_pause() {
  forget_old();
  for (const cancelled_job& job : recent_) jobs_.push_back(job.id);
  if (!is_looking_) look_soon();
}

void paused_cancellations::hear_of(const cancelled_job& job) {
  if (!is_recent(job)) return;
  // A later job may have a chosen id by now, and removing the message would release its key.
  if (c_.broker.gates() == nullptr || !is_unique_id(first_message_in(job.id))) return;
  forget_old();
  recent_.push_back(job);
  jobs_.push_back(job.id);
  if (!is_looking_) look_soon();
}

void paused_cancellations::look_soon() {
  due_ = jobs_.size();
  is_looking_ = due_ > 0;
  if (is_looking_) c_.events.after(kLookForReturnedJobs, [this] { look(); });
}

void paused_cancellations::look() {
  if (c_.stopping) return;
  if (queues_.all().empty() && !c_.settings.queues.empty()) return look_soon();  // the worker is still starting
  const bool has_pause = std::any_of(queues_.all().begin(), queues_.all().end(),
                                     [this](const auto& queue) { return queues_.is_paused(*queue); });
  std::set<std::string> jobs;
  std::set<std::string> messages;
  for (; due_ > 0 && jobs.size() < kCancelledAtOnce; --due_, jobs_.pop_front()) {
    if (!has_pause) continue;
    jobs.insert(jobs_.front());
    messages.insert(first_message_in(jobs_.front()));
  }
  if (jobs.empty()) return look_soon();
  const auto on_found = [this, jobs](const found_messages& found, const maybe_failure& why) {
    if (why && why->code == errc::broker_unavailable) jobs_.insert(jobs_.end(), jobs.begin(), jobs.end());
    take_out(found);
  };
  c_.broker.index()->find_message({{jobs.begin(), jobs.end()}, {messages.begin(), messages.end()}, true}, on_found);
}

bool paused_cancellations::is_paused(const std::string& queue) const {
  const std::string base = base_queue(queue);
  return std::any_of(queues_.all().begin(), queues_.all().end(),
                     [&](const auto& each) { return each->base_name() == base && queues_.is_paused(*each); });
}

bool paused_cancellations::may_end(const waiting_job& job, const std::map<std::string, unix_ms>& cancelled) const {
  const auto found = cancelled.find(job.id);
  if (found == cancelled.end() || found->second < cancellable_since(job.text)) return false;
  const registered_task* const task = c_.settings.tasks == nullptr ? nullptr : c_.settings.tasks->find(job.task);
  return task != nullptr && !task->catches_cancel;
}

void paused_cancellations::take_out(const found_messages& found) {
  if (c_.stopping) return;
  std::map<std::string, unix_ms> cancelled;
  for (const cancelled_job& job : found.cancelled) cancelled[job.id] = job.time;
  std::vector<early_end> ends;
  std::vector<std::string> ending;
  for (const browsed_message& each : found.messages) {
    const bool lacks_key = !c_.can.signs && each.msg.find_header(kHeaderSignature) != nullptr;
    if (lacks_key || !is_paused(each.msg.queue)) continue;
    std::vector<waiting_job> jobs = jobs_of(each.msg);
    std::vector<std::string> own;
    for (waiting_job& job : jobs) {
      job.ends = may_end(job, cancelled);
      if (job.ends) own.push_back(job.id);
    }
    const auto must_stay = [](const waiting_job& job) { return !job.ends && !job.may_move(); };
    if (own.empty() || std::any_of(jobs.begin(), jobs.end(), must_stay)) continue;
    if (each.state == message_state::running) {  // it may be on its way back
      jobs_.insert(jobs_.end(), own.begin(), own.end());
    } else {
      ends.push_back(end_cancelled(each.msg, jobs, c_.keeps_records, c_.events.wall()));
      ending.insert(ending.end(), own.begin(), own.end());
    }
  }
  ends.empty() ? look() : store(ends, ending);
}

void paused_cancellations::store(const std::vector<early_end>& ends, const std::vector<std::string>& jobs) {
  std::vector<waiting_change> changes;
  changes.reserve(ends.size());
  for (const early_end& end : ends) changes.push_back(end.change);
  const auto on_made = [this, ends, jobs](const std::vector<bool>& made, const maybe_failure& why) {
    gate_changes gates;
    for (std::size_t i = 0; i < made.size(); ++i) {
      if (!made[i]) continue;
      gates.finished.insert(gates.finished.end(), ends[i].finished.begin(), ends[i].finished.end());
    }
    if (!gates.finished.empty()) c_.broker.gates()->change_gates(std::move(gates), [](const auto&...) {});
    // Another worker may have taken other jobs out of the same message.
    if (why ? why->code == errc::broker_unavailable : std::find(made.begin(), made.end(), false) != made.end()) {
      jobs_.insert(jobs_.end(), jobs.begin(), jobs.end());
    }
    look();
  };
  c_.broker.index()->end_waiting(std::move(changes), on_made);
}

}  // namespace leveret::core
