#include "transports/sqlite/writer/watchers.hpp"

#include <utility>
#include <vector>

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kResultRows = 256;        // read at one time for an address
constexpr std::size_t kResultBytes = 1u << 20;  // as above
constexpr std::size_t kCancelledRows = 1000;

}  // namespace

void watchers::watch(watch_op& op) {
  watcher& w = watchers_[op.reply];
  w = watcher{};
  if (const auto before = watched_.find(op.reply); before != watched_.end()) w.cursor = before->second;
  w.on_result = std::make_shared<std::function<void(result_chunk)>>(std::move(op.on_result));
  w.in_flight = std::make_shared<std::atomic<bool>>(false);
}

void watchers::unwatch(const std::string& reply) {
  if (const auto found = watchers_.find(reply); found != watchers_.end()) {
    watched_[reply] = found->second.cursor;
    watchers_.erase(found);
  }
}

void watchers::watch_cancelled(watch_cancelled_op& op) {
  on_cancelled_ = std::move(op.on_cancelled);
  maybe_cancelled_ = true;
}

void watchers::close() {
  watchers_.clear();
  const std::lock_guard lock(kick_->mutex);
  kick_->at = nullptr;
}

std::uint64_t watchers::interest() const {
  std::uint64_t mask = on_cancelled_ ? reply_interest(kCancelledBell) : 0;
  for (const auto& [reply, w] : watchers_) mask |= reply_interest(reply);
  return mask;
}

void watchers::note_rings(std::uint64_t rung) {
  if (rung == 0) return;
  for (auto& [reply, w] : watchers_) {
    if ((reply_interest(reply) & rung) != 0) w.maybe = true;
  }
  if ((reply_interest(kCancelledBell) & rung) != 0) maybe_cancelled_ = true;
}

void watchers::serve_cancelled() {
  while (on_cancelled_ && maybe_cancelled_) {
    std::vector<cancelled_job> jobs;
    try {
      jobs = file_.db.cancelled_after(cancelled_cursor_, kCancelledRows);
    } catch (const database_error& e) {
      file_.status.fail(e);
      return;
    }
    maybe_cancelled_ = jobs.size() == kCancelledRows;
    if (jobs.empty()) return;
    file_.out.post([on = on_cancelled_, jobs = std::move(jobs)]() mutable {
      for (cancelled_job& job : jobs) on(std::move(job));
    });
  }
}

void watchers::serve_results() {
  if (watchers_.empty() || file_.status.is_paused()) return;
  for (auto& [reply, w] : watchers_) {
    // One batch at a time, so that many results do not pile up on the loop.
    if (!w.maybe || w.in_flight->load()) continue;
    std::vector<result_chunk> found;
    try {
      found = file_.db.results_for(reply, w.cursor, kResultRows, kResultBytes);
    } catch (const database_error& e) {
      file_.status.fail(e);
      return;
    }
    if (found.empty()) {
      w.maybe = false;
      continue;
    }
    w.in_flight->store(true);
    file_.out.post(
        [on_result = w.on_result, in_flight = w.in_flight, kick = kick_, found = std::move(found)]() mutable {
          for (result_chunk& r : found) (*on_result)(std::move(r));
          in_flight->store(false);
          kick->ring();
        });
  }
}

}  // namespace leveret::core::sqlite
