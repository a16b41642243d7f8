/// Calls Python functions in contexts of `contextvars`, so that variables that one job sets do not reach the next one.
///
/// The C functions for contexts are not part of the stable ABI. A build for that ABI calls the methods of
/// `contextvars.Context`, which costs two more calls through Python for each job.
#pragma once

#include <cstddef>

#include "bindings.hpp"

namespace leveret::bindings {

/// Returns a copy of a `contextvars.Context`.
[[nodiscard]] nb::object copy_context(nb::handle context);

/// `slots` has the context, the function and its arguments. The first `positional` arguments are positional, and
/// `names`, a tuple or null, names the others. Returns null with the Python error set if the function raises.
[[nodiscard]] PyObject* call_in_context(PyObject** slots, std::size_t positional, PyObject* names);

void init_contexts(nb::module_& m);

}  // namespace leveret::bindings
