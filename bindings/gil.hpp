/// Python's lock (the GIL), for threads that may need it while the interpreter shuts down.
///
/// Python before 3.14 ends every such thread with pthread_exit. This unwinds the stack through C++ functions:
/// destructors would run without the lock, and a noexcept function would end the program with SIGABRT. So the thread
/// waits for the end of the process instead, as with Python 3.14.
#pragma once

#include <nanobind/nanobind.h>
#include <unistd.h>

#include <chrono>
#include <utility>

#include "base/system.hpp"

namespace leveret::bindings {

/// How long to wait before Python's signal handlers (Ctrl-C) can run.
inline constexpr std::chrono::milliseconds kSignalSlice{100};

/// Calls a function that may need Python's lock. Does not return if Python ends the thread.
template <class Function>
auto outlive_python(Function&& function) -> decltype(function()) {
  try {
    return std::forward<Function>(function)();
  } catch (const core::os::thread_exit&) {
    for (;;) ::pause();  // the handler must not be left without throwing again
  }
}

/// Releases the lock as long as it exists.
class gil_released {
 public:
  gil_released() : state_(PyEval_SaveThread()) {}
  ~gil_released() {
    outlive_python([this] { PyEval_RestoreThread(state_); });
  }
  gil_released(const gil_released&) = delete;
  gil_released& operator=(const gil_released&) = delete;

 private:
  PyThreadState* state_;
};

}  // namespace leveret::bindings
