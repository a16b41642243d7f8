/// Raises exceptions in running Python handlers, for time limits and cancelled jobs. This code knows which thread runs
/// which job, so that an exception never reaches the thread's next job. python/leveret/_handlers/interrupts.py decides
/// when to raise what. Call all functions with the interpreter's lock.
#pragma once

#include <atomic>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "bindings.hpp"

namespace leveret::bindings {

/// A thread that runs handlers.
class interruptible_thread {
 public:
  interruptible_thread();
  ~interruptible_thread();
  interruptible_thread(const interruptible_thread&) = delete;
  interruptible_thread& operator=(const interruptible_thread&) = delete;

  /// Returns the job that the thread ran before, because a handler may run another job.
  std::string_view begin(std::string_view job_id) noexcept { return std::exchange(job_, job_id); }
  void end(std::string_view before) noexcept {
    job_ = before;
    if (raised_ != nullptr) withdraw();
  }

 private:
  friend struct interrupts;
  void raise(PyObject* error);
  void withdraw() noexcept;

  std::string_view job_;
  PyObject* raised_ = nullptr;  // for this job; it may not have arrived yet
  unsigned long ident_;
  std::atomic<bool> by_signal_{false};
};

/// The object for the current thread.
inline interruptible_thread& this_interruptible() {
  static thread_local interruptible_thread thread;
  return thread;
}

/// Makes `leveret._handlers.interrupts` raise JobCancelled in the job's handler, on a separate thread. An empty id
/// cuts off all handlers. Any thread, without the lock.
void interrupt_job(std::string_view job_id);

/// Asks `leveret._handlers.stacks`, as `handler_context::stack_of` describes. Any thread, without the lock.
[[nodiscard]] std::optional<std::string> stack_of_job(std::string_view job_id);

void init_interrupts(nb::module_& m);

}  // namespace leveret::bindings
