/// The production loop: one thread, one queue, and timers on the steady clock.
///
/// Lock order: a thread_loop's mutex is a leaf. It is never held while a task runs or is destroyed, so a task may call
/// every function of its loop except `stop`.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <map>
#include <mutex>
#include <string>
#include <thread>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/loop.hpp"

namespace leveret::core {

/// A loop with its own thread. Tasks must not throw: an exception that leaves a task ends the program, as in any
/// thread.
///
/// Cost: a post is a push under an uncontended mutex. The thread takes all posts in one swap, and is notified only when
/// it sleeps. Due timers run between two such batches, so a timer is late by at most one batch.
class thread_loop final : public loop {
 public:
  /// Starts the thread. It gets the first 15 bytes of `name`, and blocks all signals, which belong to the program's own
  /// threads. Throws std::system_error if no thread can be started.
  explicit thread_loop(const std::string& name = "leveret-io");
  /// As `stop`. Also waits for threads that have posted and are about to notify.
  ~thread_loop() override;

  void post(task t) override;
  /// If a task that runs in the loop's place calls this, its thread runs `t` next, and the loop continues to sleep.
  void post_or_run(task t) override;
  timer_id at(clock::time_point when, task t) override;
  void cancel(timer_id id) override;
  [[nodiscard]] clock::time_point now() const override { return clock::now(); }
  [[nodiscard]] unix_ms wall() const override;
  [[nodiscard]] bool on_loop() const override;

  /// Ends the loop: runs all posts, and what they post, until nothing is left. Drops the timers and joins the thread.
  /// Idempotent. Any thread may call it. On the loop's own thread, which cannot join itself, it only marks the end, and
  /// the destructor joins.
  void stop();

 private:
  using timer_key = std::pair<clock::time_point, timer_id>;  // by time, then in the order made

  // Limits what one round of timers may run: a timer that creates another one, due immediately, must not delay posts.
  struct due_bound {
    clock::time_point time;
    timer_id newest;
  };

  // Called with the lock; `notify` releases it.
  void wake(std::unique_lock<std::mutex>& lock);
  void notify(std::unique_lock<std::mutex>& lock);
  [[nodiscard]] clock::time_point next_timer() const;

  void run(const std::string& name);
  [[nodiscard]] due_bound due_now();
  [[nodiscard]] bool take_due(const due_bound& bound, task& out);

  std::mutex mutex_;
  std::condition_variable wake_;
  std::vector<task> posted_;
  std::vector<task> borrowed_;  // for the thread that runs in the loop's place, and used only by it
  std::map<timer_key, task> timers_;
  std::unordered_map<timer_id, clock::time_point> timer_times_;
  timer_id last_timer_ = 0;
  bool sleeping_ = false;             // the thread waits, and has not been notified yet
  clock::time_point sleeps_until_{};  // while it sleeps; max: there is no timer
  bool lent_ = false;  // another thread runs a task in this loop's place, and the loop's own thread waits for it
  bool stopping_ = false;
  bool ended_ = false;  // the thread runs nothing more, and posts are dropped

  std::atomic<std::uint32_t> notifying_{0};  // threads about to notify without the lock

  std::mutex join_mutex_;  // several threads may call stop; taken before mutex_
  std::thread thread_;
};

}  // namespace leveret::core
