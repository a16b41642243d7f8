#include "contexts.hpp"

#include <array>
#include <chrono>
#include <ctime>

namespace leveret::bindings {
namespace {

// Set when the module is loaded. Never freed, because pools may outlive static objects.
nb::handle g_context_copy;
nb::handle g_context_run;

/// Exact to a few milliseconds, and several times as fast as the exact clock.
std::chrono::nanoseconds coarse_now() noexcept {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
  return std::chrono::seconds(now.tv_sec) + std::chrono::nanoseconds(now.tv_nsec);
}

void call_each(nb::handle function, const nb::iterator& items, nb::handle context, double seconds) {
  const auto until = coarse_now() + std::chrono::duration<double>(seconds);
  while (const nb::object item = nb::steal(PyIter_Next(items.ptr()))) {
    const nb::object own = copy_context(context);
    std::array<PyObject*, 3> slots{own.ptr(), function.ptr(), item.ptr()};
    const nb::object result = nb::steal(call_in_context(slots.data(), 1, nullptr));
    if (!result.is_valid() || coarse_now() >= until) break;
  }
  if (PyErr_Occurred() != nullptr) throw nb::python_error();
}

}  // namespace

nb::object copy_context(nb::handle context) {
  PyObject* const copy = call_one(g_context_copy, context);
  if (copy == nullptr) throw nb::python_error();
  return nb::steal(copy);
}

PyObject* call_in_context(PyObject** slots, std::size_t positional, PyObject* names) {
  return PyObject_Vectorcall(g_context_run.ptr(), slots, 2 + positional, names);
}

void init_contexts(nb::module_& m) {
  const nb::object type = nb::module_::import_("contextvars").attr("Context");
  g_context_copy = nb::getattr(type, "copy").release();
  g_context_run = nb::getattr(type, "run").release();
  m.def("call_each", &call_each, nb::arg("function"), nb::arg("items"), nb::arg("context"), nb::arg("seconds"),
        nb::sig("def call_each(function: collections.abc.Callable[[typing.Any], object], "
                "items: collections.abc.Iterator[typing.Any], context: contextvars.Context, seconds: float) -> None"),
        "Calls the function with one item after another, each time in a new copy of the context. Takes no further item "
        "when the seconds have passed, or when the function raises.");
}

}  // namespace leveret::bindings
