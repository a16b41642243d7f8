/// How many messages of a queue a worker takes at a time. Pure functions: times are passed in.
///
/// The window starts at the number that the threads can run. While it is used up, it grows by a factor of four, as long
/// as the worker finishes its messages quickly. So a worker with fast jobs always has some, and one with slow jobs
/// leaves them to others. After an unclean end (returned messages after a crash, or a lost connection) it restarts at
/// one, so that a series of crashes affects few messages.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>

namespace leveret::core {

class start_window {
 public:
  /// `ahead`: how much a worker may take in advance, as the time that it needs to finish that.
  explicit start_window(std::uint32_t most, std::uint32_t threads = 1,
                        std::chrono::duration<double> ahead = std::chrono::milliseconds(25))
      : most_(std::max(most, 1u)),
        threads_(std::clamp(threads, 1u, most_)),
        ahead_(ahead.count()),
        grown_(threads_),
        pace_(most_) {}

  [[nodiscard]] std::uint32_t size() const noexcept { return std::min(grown_, std::max(pace_, threads_)); }
  /// How many messages the worker finishes in `ahead` at its current speed. 0 while that is unknown.
  [[nodiscard]] std::uint32_t pace() const noexcept { return seconds_ == 0 ? 0 : pace_; }
  /// The recent time from the end of one message to the end of the next.
  [[nodiscard]] std::chrono::duration<double> interval() const noexcept {
    return std::chrono::duration<double>(seconds_);
  }
  /// The messages that have finished say nothing about the next ones.
  void forget_pace() noexcept { seconds_ = 0; }

  /// Returns true if the size has changed.
  bool unclean() noexcept { return set_grown(1); }

  /// A message was settled, while `held` were here. `took` is the time since the previous one was settled, or since its
  /// own arrival if that was later. Returns true if the size has changed.
  bool settled(std::uint32_t held, std::chrono::duration<double> took) noexcept {
    const std::uint32_t before = size();
    const double sample = std::max(took.count(), 1e-6);
    seconds_ = seconds_ == 0 ? sample : seconds_ * 0.75 + sample * 0.25;
    pace_ = static_cast<std::uint32_t>(std::clamp(ahead_ / seconds_, 1.0, static_cast<double>(most_)));
    if (held >= before) grown_ = std::min(most_, grown_ * 4);
    return size() != before;
  }

  /// `running` messages were enough to keep the threads busy, and the others had to wait. Returns true if the size has
  /// changed.
  bool too_many(std::uint32_t running) noexcept {
    const std::uint32_t before = size();
    threads_ = std::clamp(running, 1u, most_);
    pace_ = std::min(pace_, threads_);
    return size() != before;
  }

  /// The window is full, and the worker needs more: some jobs continue without a thread, or messages wait behind the
  /// window. Returns true if the size has changed.
  bool too_few() noexcept {
    const std::uint32_t before = size();
    threads_ = grown_ = std::min(most_, before * 2);
    return size() != before;
  }

  /// Recently, at most `held` messages were here at a time. Leaves the next ones to other workers. Returns true if the
  /// size has changed.
  bool unused(std::uint32_t held) noexcept {
    return grown_ > 2 * held && grown_ > threads_ && set_grown(std::max(2 * held, threads_));
  }

 private:
  bool set_grown(std::uint32_t to) noexcept {
    const std::uint32_t before = size();
    grown_ = to;
    return size() != before;
  }

  std::uint32_t most_;
  std::uint32_t threads_;  // messages that the threads can run at the same time, if known
  double ahead_;
  std::uint32_t grown_;
  std::uint32_t pace_;
  double seconds_ = 0;  // the time for a message, measured from the end of the previous one
};

}  // namespace leveret::core
