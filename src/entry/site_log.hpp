/// Carries the core's log lines to the application's own logging, which only the child processes have.
///
/// All processes of a worker append lines to a file in memory, and never wait for a reader. One process at a time
/// reads. A line stays until it was passed on, so none is lost with a child that crashes.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <string>

namespace leveret::core {

class site_log {
 public:
  /// `file`: a file in memory, which the worker process opens first, while it is empty. Throws std::system_error.
  explicit site_log(int file);
  ~site_log();
  site_log(const site_log&) = delete;
  site_log& operator=(const site_log&) = delete;

  /// Says that children read. Until then `add` refuses all lines.
  void want() noexcept;
  [[nodiscard]] bool is_wanted() const noexcept;
  /// Any thread. Returns false if the caller must print the line, which is also so while 16 MiB are unread.
  [[nodiscard]] bool add(const std::string& line) const;

  // One thread of a process at a time:

  /// Returns whether lines were added since the last `read` began. Waits that long for one.
  [[nodiscard]] bool wait(std::uint32_t milliseconds) const noexcept;
  /// Passes on the lines of at least that age, unless another process reads. A line whose reader has died is printed.
  void read(const std::function<void(const std::string&)>& pass_on, std::chrono::seconds age = {});
  /// Prints the lines of at least that age to standard error.
  void print_unread(std::chrono::seconds age = {});

 private:
  struct shared;

  void start_again() const;

  const int file_;
  shared* shared_ = nullptr;
  std::uint32_t seen_ = 0;
  bool cannot_punch_ = false;  // then memory is freed only at moments when all lines are read
};

}  // namespace leveret::core
