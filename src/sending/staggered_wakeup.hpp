/// Wakes threads that wait for answers one after another: docs/adr/0019-shared-messages.md.
///
/// One answer is often that of many threads. If all were woken at the same time, they would meet at the next lock, such
/// as Python's, where each would sleep and be woken again. So each thread wakes the next one when it runs. If a woken
/// thread does not run within a millisecond, because it gets no processor, all others are woken.
#pragma once

#include <semaphore.h>

#include <cstdint>
#include <deque>
#include <functional>
#include <mutex>

#include "base/loop.hpp"

namespace leveret::core {

/// Thread-safe. It must outlive its loop's tasks.
class staggered_wakeup {
 public:
  /// One thread that waits for one answer.
  class waiter {
   public:
    waiter();
    ~waiter();
    waiter(const waiter&) = delete;
    waiter& operator=(const waiter&) = delete;

   private:
    friend class staggered_wakeup;
    enum class state : std::uint8_t { waits, answered, woken, left };

    // A semaphore, because a thread woken by a condition variable must first take the lock, which the waking thread
    // still holds.
    sem_t wake_;
    state state_ = state::waits;
  };

  explicit staggered_wakeup(loop& l) : loop_(l) {}

  /// The waiter's answer has come. Call it once for each waiter.
  void answered(waiter& w);
  /// Blocks until the answer is there. Then the waiter may be destroyed.
  /// Calls `check` after each signal and every 100 ms. If that throws, the waiter must live until it is `answered`.
  void wait(waiter& w, const std::function<void()>& check = {});
  /// Wakes all threads whose answers have come. Call it when the loop has ended, and cannot do this after a
  /// millisecond.
  void release();

 private:
  void sleep(waiter& w, const std::function<void()>& check);
  // Called with the lock.
  [[nodiscard]] waiter* take_next();
  void watch();
  // Called without the lock. The waiter may be destroyed as soon as it is woken.
  static void wake(waiter* w);

  loop& loop_;
  std::mutex mutex_;
  std::deque<waiter*> next_;  // answered, but not woken
  bool waking_ = false;       // a thread was woken, and has not run yet
  loop::clock::time_point woken_;
  bool watching_ = false;
};

}  // namespace leveret::core
