/// How operations reach the writer's thread, and how their answers reach the loop.
#pragma once

#include <algorithm>
#include <atomic>
#include <functional>
#include <mutex>
#include <utility>
#include <vector>

#include "base/loop.hpp"
#include "transports/sqlite/file/fork.hpp"
#include "transports/sqlite/writer/operations.hpp"

namespace leveret::core::sqlite {

/// Any thread.
class inbox {
 public:
  /// Returns the number of waiting operations. 0: the inbox is closed, and `op` is unchanged.
  [[nodiscard]] std::size_t add(operation&& op) {
    const std::lock_guard lock(mutex_);
    if (closed_) return 0;
    waiting_.push_back(std::move(op));
    return waiting_.size();
  }
  [[nodiscard]] std::vector<operation> take() {
    const std::lock_guard lock(mutex_);
    return std::exchange(waiting_, {});
  }
  [[nodiscard]] bool empty() const {
    const std::lock_guard lock(mutex_);
    return waiting_.empty();
  }
  /// `deadline`: for the operations that it has accepted. The earliest one counts.
  void close(loop::clock::time_point deadline) {
    const std::lock_guard lock(mutex_);
    deadline_ = std::min(deadline_, deadline);
    closed_ = true;
  }
  [[nodiscard]] bool closed() const noexcept { return closed_; }
  [[nodiscard]] bool is_overdue(loop::clock::time_point now) const {
    const std::lock_guard lock(mutex_);
    return now >= deadline_;
  }

 private:
  mutable std::mutex mutex_;
  std::vector<operation> waiting_;
  std::atomic<bool> closed_{false};
  loop::clock::time_point deadline_ = loop::clock::time_point::max();
};

/// Collects tasks, so that the loop is woken once for all of them.
class outbox {
 public:
  explicit outbox(loop& to) : loop_(to) {}

  void post(std::function<void()> task) {
    tasks_.push_back(std::move(task));
    is_short_ = false;
  }
  /// As `post`, for a task that takes very little time. This thread may run it in the place of a sleeping loop.
  void post_short(std::function<void()> task) {
    if (tasks_.empty()) is_short_ = true;
    tasks_.push_back(std::move(task));
  }
  void post_done(transport::done then) {
    post([then = std::move(then)] { then(std::nullopt); });
  }
  void flush() {
    if (tasks_.empty()) return;
    auto run = [tasks = std::exchange(tasks_, {})] {
      for (const auto& task : tasks) task();
    };
    if (!is_short_) return loop_.post(std::move(run));
    const outside_sqlite outside;
    loop_.post_or_run(std::move(run));
  }

 private:
  loop& loop_;
  std::vector<std::function<void()>> tasks_;
  bool is_short_ = false;
};

}  // namespace leveret::core::sqlite
