/// Python functions as handlers. Each becomes a task in the core's registry, and pool threads call it with the
/// interpreter's lock.
#pragma once

#include "bindings.hpp"
#include "handlers/registry.hpp"

namespace leveret::bindings {

/// Registers `handlers`, an iterable of leveret._handlers.handler.Handler. The registry keeps their compiled form. Call
/// it with the GIL. Throws std::invalid_argument for a task that the registry refuses, and Python errors for invalid
/// objects.
void add_handlers(nb::handle handlers, core::registry& into);

}  // namespace leveret::bindings
