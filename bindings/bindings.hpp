/// What the files of the extension module share. Each `init_…` function adds the names of one subject to the module.
///
/// Uses only Python's stable ABI of 3.15, so that a single wheel works for that version and all later ones.
#pragma once

#include <nanobind/nanobind.h>

#include <array>
#include <exception>
#include <string>
#include <string_view>

namespace leveret::bindings {

namespace nb = nanobind;

void init_errors(nb::module_& m);
void init_signature(nb::module_& m);
void init_codec(nb::module_& m);
void init_client(nb::module_& m);
/// Call these two after `init_client`: they add methods to that class.
void init_servers(nb::module_& m);
void init_jobs(nb::module_& m);
void init_sent_queue(nb::module_& m);
void init_worker(nb::module_& m);
void init_handlers(nb::module_& m);
void init_testing(nb::module_& m);
void init_pool_child(nb::module_& m);
void init_upkeep(nb::module_& m);
void init_postgresql(nb::module_& m);
void init_host(nb::module_& m);

// With these types, nanobind writes the signatures of _core.pyi.
template <class Item>
using list_of = nb::typed<nb::list, Item>;
template <class... Items>
using tuple_of = nb::typed<nb::tuple, Items...>;
template <class Value>
using dict_of = nb::typed<nb::dict, nb::str, Value>;
using any_tuple = tuple_of<nb::any, nb::ellipsis>;
using any_dict = dict_of<nb::any>;

[[nodiscard]] inline std::string_view bytes_view(const nb::bytes& bytes) { return {bytes.c_str(), bytes.size()}; }
[[nodiscard]] inline nb::bytes bytes_of(std::string_view text) { return nb::bytes(text.data(), text.size()); }
/// Converts text from a broker or another program. Invalid UTF-8 is replaced.
[[nodiscard]] nb::object lossy_text(const std::string& utf8);

/// A class of leveret._structs.
[[nodiscard]] nb::object struct_class(const char* name);

/// Reads a field of a Python object. Raises TypeError if its value does not fit.
template <class Value>
[[nodiscard]] Value field(nb::handle from, const char* name) {
  Value value{};
  const nb::object given = from.attr(name);
  if (nb::try_cast(given, value)) return value;
  throw nb::type_error(
      (std::string("cannot use the value of ") + name + ": its type is wrong, or it is out of range").c_str());
}
template <class Value>
void read_field(nb::handle from, const char* name, Value& into) {
  into = field<Value>(from, name);
}

/// Calls function(argument). Returns null with the Python error set if it raises.
[[nodiscard]] inline PyObject* call_one(nb::handle function, nb::handle argument) {
  // The first slot is room for a callee. PyObject_CallOneArg does the same, but is not part of the stable ABI.
  std::array<PyObject*, 2> slots{nullptr, argument.ptr()};
  return PyObject_Vectorcall(function.ptr(), slots.data() + 1, 1 | PY_VECTORCALL_ARGUMENTS_OFFSET, nullptr);
}

/// Sets the Python error for the current C++ exception. Call it in a catch block, with the GIL.
void set_python_error() noexcept;
/// The Python exception for a C++ exception, or None for null.
[[nodiscard]] nb::object python_error_of(const std::exception_ptr& failure);

}  // namespace leveret::bindings
