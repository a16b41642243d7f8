/// What the files of the extension module share. Each `init_…` function adds the names of one subject to the module.
///
/// Uses only Python's stable ABI of 3.12, so that a single wheel works for that version and all later ones.
#pragma once

#include <nanobind/nanobind.h>

#include <array>
#include <string>

namespace leveret::bindings {

namespace nb = nanobind;

void init_errors(nb::module_& m);
void init_signature(nb::module_& m);
void init_codec(nb::module_& m);
void init_client(nb::module_& m);
/// Call it after `init_client`: it adds methods to that class.
void init_jobs(nb::module_& m);
void init_sent_queue(nb::module_& m);
void init_worker(nb::module_& m);
void init_handlers(nb::module_& m);
void init_testing(nb::module_& m);
void init_pool_child(nb::module_& m);
void init_upkeep(nb::module_& m);
void init_postgresql(nb::module_& m);
void init_host(nb::module_& m);

/// Calls function(argument). Returns null with the Python error set if it raises.
[[nodiscard]] inline PyObject* call_one(nb::handle function, nb::handle argument) {
  // The first slot is room for a callee. PyObject_CallOneArg does the same, but is not part of the stable ABI.
  std::array<PyObject*, 2> slots{nullptr, argument.ptr()};
  return PyObject_Vectorcall(function.ptr(), slots.data() + 1, 1 | PY_VECTORCALL_ARGUMENTS_OFFSET, nullptr);
}

/// Sets the Python error for the current C++ exception. Call it in a catch block, with the GIL.
void set_python_error() noexcept;

}  // namespace leveret::bindings
