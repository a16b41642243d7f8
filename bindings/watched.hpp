/// C++ tasks whose attempts Python code watches, for traces and Sentry (leveret._handlers.observers).
#pragma once

#include <cstddef>
#include <string_view>

#include "bindings.hpp"
#include "codec/codec.hpp"
#include "handlers/attempt.hpp"
#include "handlers/registry.hpp"

namespace leveret::bindings {

/// Calls `begin(id, task, queue, retry_count, headers, last_attempt)`, which returns a
/// leveret._handlers.observers.NativeAttempt, before each attempt of the tasks that `tasks` has so far. Call it with
/// the GIL. Each attempt then takes the GIL twice.
void watch_tasks(core::registry& tasks, const nb::object& begin);

/// Tells the watching code of a Python task's job that is dead because of its arguments or its result. No exception
/// passes through its middleware then. Call it with the GIL.
void tell_refused(std::string_view task, std::string_view id, const char* reason, std::string_view why);

/// Does the same if a result of this size is too large, which the core finds out later.
inline void tell_if_too_large(std::string_view task, std::string_view id, std::size_t bytes) {
  if (bytes > core::kMaxResultBytes) tell_refused(task, id, core::kReasonBadResult, "result too large");
}

}  // namespace leveret::bindings
