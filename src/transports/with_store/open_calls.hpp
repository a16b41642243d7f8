/// Lets a transport close whose calls take several steps at other transports.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstddef>
#include <memory>
#include <mutex>
#include <utility>

#include "base/loop.hpp"

namespace leveret::core {

class open_calls {
 public:
  /// A call is open until the last copy of this is destroyed.
  using call = std::shared_ptr<void>;

  explicit open_calls(loop& l) : loop_(l) {}
  ~open_calls() { end(); }
  open_calls(const open_calls&) = delete;
  open_calls& operator=(const open_calls&) = delete;

  [[nodiscard]] loop& events() const noexcept { return loop_; }
  [[nodiscard]] bool has_ended() const noexcept { return state_->ended; }

  [[nodiscard]] call begin() const {
    const std::lock_guard lock(state_->mutex);
    ++state_->open;
    return {nullptr, [s = state_](void*) {
              const std::lock_guard ending(s->mutex);
              if (--s->open == 0) s->none_open.notify_all();
            }};
  }
  /// For timers and events, which may come after the transport is gone. They do nothing after `end`.
  template <class F>
  [[nodiscard]] auto guarded(F f) const {
    return [s = state_, f = std::move(f)](auto&&... arguments) {
      if (!s->ended) f(std::forward<decltype(arguments)>(arguments)...);
    };
  }
  template <class F>
  void on_loop(F f) const {
    loop_.on_loop() ? f() : loop_.post([open = begin(), f = std::move(f)]() mutable { f(); });
  }

  /// Blocks until no call is open.
  void wait_until(loop::clock::time_point deadline) const {
    std::unique_lock lock(state_->mutex);
    state_->none_open.wait_for(lock, deadline - loop_.now(), [this] { return state_->open == 0; });
  }
  void end() const noexcept { state_->ended = true; }
  /// As `end`, and blocks until the loop has left a guarded function that it had entered just before.
  void end_and_wait(loop::clock::time_point deadline) const {
    if (state_->ended.exchange(true)) return;
    const open_calls next_task(loop_);
    next_task.on_loop([] {});
    next_task.wait_until(deadline);
  }

 private:
  struct state {
    std::atomic<bool> ended{false};
    std::mutex mutex;  // a leaf; guards `open`
    std::size_t open = 0;
    std::condition_variable none_open;
  };

  loop& loop_;
  const std::shared_ptr<state> state_ = std::make_shared<state>();
};

}  // namespace leveret::core
