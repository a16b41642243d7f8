#include "pools/backoff_requests.hpp"

#include <climits>
#include <string_view>
#include <utility>

#include "base/system.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "handlers/call_line.hpp"
#include "pools/processes.hpp"

namespace leveret::core {
namespace {

/// A job may keep a child from answering, so others are asked too.
constexpr std::uint32_t kMostUnanswered = 3;
/// Includes the time in which a new child loads its tasks.
constexpr std::int64_t kBackoffWaitMs = 300'000;

/// How often the jobs of a call have failed, if the call has failed too.
std::set<std::uint32_t> failures_in_call(std::string_view call) {
  std::set<std::uint32_t> counts;
  for (std::size_t at = call.find(kBeforeJob); at != std::string_view::npos && at + 2 < call.size();
       at = call.find(kBeforeJob, at + 1)) {
    counts.insert(json::number_of<std::uint32_t>(member_of(head_of_call(call.substr(at + 2)), "retry_count")) + 1);
  }
  return counts;
}

}  // namespace

bool backoff_requests::take(packed_line line, const line_returner::charged& charged) {
  const registered_task* const task = pool_.tasks_->find(charged.failure.task);
  if (task == nullptr || member_of(task->signature, "backoff_function") != "true") return false;
  const process_work& w = *pool_.placed_.at(key_of(line)).owner;
  std::set<std::uint32_t> counts;
  if (task->batch && w.what().msg.reply == kCallReply) {
    counts = failures_in_call(w.line(0));
  } else if (charged.failure.fate == line_fate::retry) {
    counts = {charged.failure.next_retry_count};
  }
  if (counts.empty()) return false;
  const std::chrono::milliseconds wait(kBackoffWaitMs);
  waiting_.push_back({line, charged.failure, std::string(charged.who.result_id), charged.who.result_line,
                      std::move(counts), pool_.loop_->now() + wait});
  return true;
}

std::vector<packed_line> backoff_requests::lines() const {
  std::vector<packed_line> all;
  all.reserve(waiting_.size());
  for (const waiting_line& each : waiting_) all.push_back(each.line);
  return all;
}

void backoff_requests::check() {
  while (!waiting_.empty() && advance(waiting_.front())) {
    waiting_line first = std::move(waiting_.front());
    waiting_.pop_front();
    if (!first.counts.empty()) {
      pool_.log_->log(LEVERET_WARNING, "backoff_unanswered", first.failure.id,
                      "cannot use the backoff of \"" + first.failure.task +
                          "\", so the worker's applies: no process has answered in time; use a quick function, or a "
                          "duration");
    }
    const process_pool::placed_block& block = pool_.placed_.at(key_of(first.line));
    if (block.owner) {
      block.owner->apply_backoff(first.failure);
      const std::string reason = first.failure.reason;
      const std::uint32_t attempts = first.failure.next_retry_count;
      block.owner->fail(std::move(first.failure), first.result_id, first.result_line, reason, attempts);
    }
    block.view.set_ended(pool_.state_.writers(), line_of(first.line));
    pool_.check_complete(key_of(first.line), block.view);
  }
}

bool backoff_requests::advance(waiting_line& first) {
  if (asked_) {
    shared_backoff& shared = pool_.state_.child(child_).backoff;
    if (shared.answered == questions_) {
      const std::uint32_t failures = first.counts.extract(first.counts.begin()).value();
      process_work* const owner = pool_.placed_.at(key_of(first.line)).owner.get();
      const std::chrono::milliseconds delay(shared.delay_ms.load());
      if (owner != nullptr) owner->backoffs_[{first.failure.task, failures}] = delay;
    } else if (pool_.loop_->now() - *asked_ < kBackoffPatience && pool_.statuses_[child_].started <= *asked_) {
      return false;
    } else {
      ++first.unanswered;
    }
    shared.asked = 0;
    asked_.reset();
  }
  if (first.counts.empty() || first.unanswered == kMostUnanswered || pool_.loop_->now() >= first.until) return true;
  ask(first);
  return false;
}

void backoff_requests::ask(const waiting_line& first) {
  const auto children = static_cast<std::uint32_t>(pool_.statuses_.size());
  for (std::uint32_t tried = 0; tried < children; ++tried) {
    child_ = (child_ + 1) % children;
    shared_child& child = pool_.state_.child(child_);
    if (!pool_.statuses_[child_].running || child.state != static_cast<std::uint32_t>(child_state::ready)) continue;
    if (child.is_leaving() && pool_.running_of(child_).empty()) continue;
    child.backoff.task = key_of(first.failure.task);
    child.backoff.failures = *first.counts.begin();
    child.backoff.asked = ++questions_;
    asked_ = pool_.loop_->now();
    ++pool_.state_.header().interrupts;
    os::futex_wake(pool_.state_.header().interrupts, INT_MAX);
    return;
  }
}

}  // namespace leveret::core
