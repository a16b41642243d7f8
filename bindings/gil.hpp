/// Python's lock (the GIL). A thread that wants it while the interpreter shuts down never returns: see shutdown.cpp.
#pragma once

#include <nanobind/nanobind.h>

#include <chrono>

namespace leveret::bindings {

/// How long to wait before Python's signal handlers (Ctrl-C) can run.
inline constexpr std::chrono::milliseconds kSignalSlice{100};

/// Calls a function with the lock, on a thread that may outlive the interpreter. Does nothing if that has ended.
template <class Function>
void with_gil(const Function& function) {
  if (Py_IsInitialized() == 0) return;
  const nanobind::gil_scoped_acquire held;
  function();
}

/// Releases the lock as long as it exists.
class gil_released {
 public:
  gil_released() : state_(PyEval_SaveThread()) {}
  ~gil_released() { PyEval_RestoreThread(state_); }
  gil_released(const gil_released&) = delete;
  gil_released& operator=(const gil_released&) = delete;

 private:
  PyThreadState* state_;
};

}  // namespace leveret::bindings
