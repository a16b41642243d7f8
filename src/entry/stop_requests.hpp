/// How a worker program learns that it should stop: by signals, or from the program that contains it.
#pragma once

#include <array>
#include <atomic>
#include <csignal>

namespace leveret::core {

/// The first request begins the grace period, and a later one ends it. Thread-safe.
class stop_requests {
 public:
  /// Throws std::runtime_error.
  stop_requests();
  ~stop_requests();
  stop_requests(const stop_requests&) = delete;
  stop_requests& operator=(const stop_requests&) = delete;

  /// Safe in a signal handler.
  void add() noexcept;
  [[nodiscard]] int count() const noexcept { return count_.load(); }

  /// Waits for a request, for `wake`, or until the time has passed (-1: no limit).
  void wait(int milliseconds = -1) const;
  void wake() const noexcept;

 private:
  const int event_;
  std::atomic<int> count_{0};
};

/// Turns signals into requests while it exists, and restores the previous handlers afterwards. One at a time, because
/// signals belong to the process.
class signal_watch {
 public:
  explicit signal_watch(stop_requests& requests);
  ~signal_watch();
  signal_watch(const signal_watch&) = delete;
  signal_watch& operator=(const signal_watch&) = delete;

 private:
  /// Other signals would end the worker too, but without the grace period.
  static constexpr std::array kSignals{SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1};

  std::array<struct sigaction, kSignals.size()> before_{};
};

}  // namespace leveret::core
