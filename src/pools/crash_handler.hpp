/// The signal handler with which a child records where it crashes (docs/adr/0074-where-a-process-crashed.md).
#pragma once

#include <csignal>
#include <cstdint>
#include <memory>

#include "pools/shared_state.hpp"

namespace leveret::core {

/// While it exists, SIGSEGV, SIGABRT and their like are recorded in shared memory. Then the handler runs that the
/// process had before, which may report the crash, or recover as a JVM does. One for each process.
class crash_handler {
 public:
  /// `state` must outlive it.
  crash_handler(const shared_state& state, std::uint32_t child);
  ~crash_handler();
  crash_handler(const crash_handler&) = delete;
  crash_handler& operator=(const crash_handler&) = delete;
};

/// Adds Python's frames to the records. The current handler of `signal` writes those of its thread to `pipe`, which
/// must not block. Call it before the pool's threads start.
void record_python_frames(int signal, int pipe) noexcept;

/// While it exists, a crash of the calling thread goes to the record of the pool's thread with this number, and the
/// signal handler has a stack of its own, which it needs after a stack overflow.
class crash_scope {
 public:
  explicit crash_scope(std::uint32_t thread);
  ~crash_scope();
  crash_scope(const crash_scope&) = delete;
  crash_scope& operator=(const crash_scope&) = delete;

 private:
  const std::uint32_t thread_;
  const std::unique_ptr<char[]> stack_;
  stack_t earlier_stack_{};
};

}  // namespace leveret::core
