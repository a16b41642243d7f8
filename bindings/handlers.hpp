/// Python functions as handlers. Each becomes a task in the core's registry, and pool threads call it with the
/// interpreter's lock.
#pragma once

#include <utility>

#include "bindings.hpp"
#include "handlers/registry.hpp"

namespace leveret::bindings {

/// Registers `handlers`, an iterable of leveret._handlers.handler.Handler. The registry keeps their compiled form. Call
/// it with the GIL. Throws std::invalid_argument for a task that the registry refuses, and Python errors for invalid
/// objects.
void add_handlers(nb::handle handlers, core::registry& into);

struct python_handler;
/// The handler and the frame of the attempt that this thread runs. Null if there is none.
[[nodiscard]] std::pair<const python_handler*, leveret_call*> running_call();
/// Writes a result or an exception to the frame of a job, and returns its outcome.
[[nodiscard]] leveret_outcome end_with(const python_handler& handler, leveret_call* frame, nb::handle value);
void init_batch(nb::module_& m);

}  // namespace leveret::bindings
