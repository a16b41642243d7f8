#include "signature.hpp"

#include <nanobind/stl/optional.h>
#include <nanobind/stl/shared_ptr.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>

#include <algorithm>
#include <stdexcept>
#include <utility>

#include "base/wall_clock.hpp"
#include "codec/codec.hpp"

namespace leveret::bindings {
namespace {

std::uint8_t mask_of(PyObject* value) noexcept {
  PyTypeObject* const type = Py_TYPE(value);
  if (type == &PyLong_Type) return parameter::is_int;
  if (type == &PyUnicode_Type) return parameter::is_str;
  if (type == &PyFloat_Type) return parameter::is_float;
  if (type == &PyBool_Type) return parameter::is_bool;
  if (value == Py_None) return parameter::is_none;
  return type == &PyBytes_Type ? parameter::is_bytes : 0;
}

bool same_text(PyObject* a, PyObject* b) noexcept { return a == b || PyUnicode_Compare(a, b) == 0; }

}  // namespace

/// The place of a value in the line, for messages: args[index] or kwargs.name.
struct line_writer::place {
  std::size_t index = 0;
  const char* name = nullptr;

  [[nodiscard]] std::string text() const {
    return name != nullptr ? "kwargs." + std::string(name) : "args[" + std::to_string(index) + "]";
  }
};

/// The call that is being written. References to Python objects are borrowed.
struct line_writer::call {
  core::text_buffer& out;
  PyObject* args;
  PyObject* kwargs;       ///< null if there are none
  std::size_t given;      ///< the number of positional arguments
  std::size_t taken = 0;  ///< the number of keyword arguments that were written by position
  encoder enc;
  std::string arg_types;    ///< members of `value_types`, each followed by a comma
  std::string kwarg_types;  ///< the same for keyword arguments
  bool has_optional = false;

  [[nodiscard]] PyObject* arg(std::size_t i) const { return NB_TUPLE_GET_ITEM(args, static_cast<Py_ssize_t>(i)); }
  [[gnu::noinline]] void append_types() const {
    std::string all;
    for (const auto& [name, types] : {std::pair("\"args\":{", &arg_types), std::pair("\"kwargs\":{", &kwarg_types)}) {
      if (types->empty()) continue;
      all += name + *types;
      all.back() = '}';
      all += ',';
    }
    all.back() = '}';
    out.append(",\"value_types\":{");
    out.append(all);
  }
  [[nodiscard]] PyObject* keyword(const parameter& p) const {
    return kwargs == nullptr ? nullptr : PyDict_GetItemWithError(kwargs, p.name_object.ptr());
  }
};

line_writer::line_writer(std::shared_ptr<const signature> sig, nb::handle fields,
                         std::optional<std::int64_t> expires_ms)
    : sig_(std::move(sig)), expires_ms_(expires_ms) {
  core::text_buffer members;
  if (!write_fields(members, fields.ptr())) throw nb::python_error();
  tail_ = fields.is_none() ? R"(,"retry_count":0)" : members.view();
  core::json_writer name;
  if (!name.string(sig_->task)) throw std::invalid_argument("cannot write job lines: the task's name is not UTF-8");
  head_ = "{\"task\":" + name.text();
  tail_ += expires_ms_ ? ",\"expires_at\":" : "}\n";
}

bool line_writer::refuse(const std::string& text) const {
  PyErr_SetString(PyExc_TypeError, ("cannot send \"" + sig_->task + "\": " + text).c_str());
  return false;
}

bool line_writer::write(core::text_buffer& out, PyObject* args, PyObject* kwargs, PyObject* fields) const {
  const std::size_t start = out.size();
  if (kwargs != nullptr && NB_DICT_GET_SIZE(kwargs) == 0) kwargs = nullptr;
  call c{out, args, kwargs, static_cast<std::size_t>(NB_TUPLE_GET_SIZE(args)), 0, encoder(out, sig_->to_builtins.ptr()),
         {},  {}};
  out.append(head_);
  if (!write_arguments(c)) {
    out.truncate(start);
    return false;
  }
  if (c.has_optional && sig_->marks) out.append(R"(,"checked":true)");
  if (!c.arg_types.empty() || !c.kwarg_types.empty()) c.append_types();
  if (fields != nullptr && !write_fields(out, fields)) {
    out.truncate(start);
    return false;
  }
  out.append(tail_);
  if (expires_ms_) {
    out.append_integer(core::wall_clock_now() + *expires_ms_);
    out.append("}\n");
  }
  const std::size_t size = out.size() - start - 1;
  if (size > core::kMaxLineBytes) {
    out.truncate(start);
    PyErr_SetString(PyExc_ValueError,
                    ("cannot send \"" + sig_->task + "\": the job is " + std::to_string(size) +
                     " bytes of JSON, more than the 64 MiB that a job may have; store the data and send where it is")
                        .c_str());
    return false;
  }
  return true;
}

bool line_writer::write_fields(core::text_buffer& out, PyObject* fields) const {
  // Programs of earlier releases give `Args.fields` as JSON, with a comma before each member.
  if (PyUnicode_Check(fields)) out.append(nb::borrow<nb::str>(fields).c_str());
  if (!PyDict_Check(fields)) return true;
  encoder enc(out, sig_->to_builtins.ptr());
  for (const auto [name, value] : nb::borrow<nb::dict>(fields)) {
    out.push(',');
    if (!enc.write_string(name.ptr())) return refuse(enc.failure().text);
    out.push(':');
    if (!enc.write(value.ptr(), 2)) return refuse(enc.failure().text);
  }
  return true;
}

bool line_writer::write_arguments(call& c) const { return write_positional(c) && write_keywords(c); }

bool line_writer::refuse_value(const call& c, const place& where) const {
  const encode_failure& failure = c.enc.failure();
  if (failure.what == encode_failure::kind::python) return false;
  PyErr_SetString(failure.what == encode_failure::kind::type ? PyExc_TypeError : PyExc_ValueError,
                  ("cannot send \"" + sig_->task + "\": " + where.text() + failure.path + ": " + failure.text).c_str());
  return false;
}

bool line_writer::write_value(call& c, const parameter& p, PyObject* value, const place& where) const {
  const std::size_t start = c.out.size();
  c.has_optional = c.has_optional || !p.required;
  const bool exact = (p.mask & mask_of(value)) != 0;
  nb::object type;
  if (!(exact ? c.enc.write(value, 3) : c.enc.write_described(value, 3, p.types, type))) {
    if (c.enc.write_spelled(value, 3, start, p.types, type)) {
      if (!type.is_none()) note_type(c, type, where);
      return true;
    }
    return refuse_value(c, where);
  }
  if (exact) return true;
  if (type.is_valid() && !type.is_none()) {
    note_type(c, type, where);
    return true;
  }
  if (const nb::object empty = c.enc.type_if_mistaken(start, p.types); empty.is_valid()) note_type(c, empty, where);
  if (p.check.is_none()) return true;
  if (PyBytes_CheckExact(value) && (p.mask & ~parameter::is_none) == parameter::is_str && !sig_->native &&
      !p.types.is_needed) {
    return refuse(where.text() + ": expected str, got bytes, which would arrive as base64; decode them");
  }
  // Not one of the exact types, so the text that a worker would read is compared with the annotation.
  const auto check = [&] {
    return nb::steal(call_one(p.check, nb::bytes(c.out.data() + start, c.out.size() - start)));
  };
  nb::object why = check();
  if (why.is_valid() && !why.is_none() && c.enc.has_packed()) {  // the annotation may ask for a list
    if (!c.enc.write_unpacked(value, 3, start)) return refuse_value(c, where);
    why = check();
  }
  if (!why.is_valid()) return false;
  if (why.is_none()) return true;
  return refuse(where.text() + nb::cast<std::string>(why[0]) + ": " + nb::cast<std::string>(why[1]));
}

void line_writer::note_type(call& c, const nb::object& type, const place& where) {
  std::string& types = where.name != nullptr ? c.kwarg_types : c.arg_types;
  core::json_writer name;
  if (!name.string(where.name != nullptr ? std::string(where.name) : std::to_string(where.index))) return;
  types += name.text() + ":" + nb::cast<std::string>(type) + ",";
}

bool line_writer::write_positional(call& c) const {
  const std::size_t known = sig_->positional.size();
  // Python handlers get the arguments as the caller wrote them. C++ handlers have only positions, so names and defaults
  // are resolved here.
  const std::size_t count = sig_->native ? known : std::min(known, c.given);
  const bool any = count != 0 || c.given > known;
  if (any) c.out.append(",\"args\":[");
  for (std::size_t i = 0; i < count; ++i) {
    const parameter& p = sig_->positional[i];
    if (i != 0) c.out.push(',');
    PyObject* value = i < c.given ? c.arg(i) : nullptr;
    if (value == nullptr && i >= sig_->positional_only) {
      value = c.keyword(p);
      if (value != nullptr) ++c.taken;
    }
    if (value != nullptr) {
      if (!write_value(c, p, value, {i, nullptr})) return false;
    } else if (p.required) {
      return refuse("argument \"" + p.name + "\" is missing and has no default");
    } else {
      c.out.append(p.default_json);
    }
  }
  if (c.given > known && !sig_->var_positional) {
    return refuse("it takes " + std::to_string(known) + " positional argument" + (known == 1 ? "" : "s") + ", but " +
                  std::to_string(c.given) + " were given");
  }
  for (std::size_t i = known; i < c.given; ++i) {
    if (i != 0) c.out.push(',');
    // NOLINTNEXTLINE(bugprone-unchecked-optional-access): without it, further arguments were refused above
    if (!write_value(c, *sig_->var_positional, c.arg(i), {i, nullptr})) return false;
  }
  if (any) c.out.push(']');
  return true;
}

const parameter* line_writer::find(PyObject* name, std::size_t& position) const {
  for (position = 0; position < sig_->positional.size(); ++position) {
    const parameter& p = sig_->positional[position];
    if (position >= sig_->positional_only && same_text(name, p.name_object.ptr())) return &p;
  }
  for (const parameter& p : sig_->keyword_only) {
    if (same_text(name, p.name_object.ptr())) return &p;
  }
  return sig_->var_keyword ? &*sig_->var_keyword : nullptr;
}

bool line_writer::write_keywords(call& c) const {
  const std::size_t known = sig_->positional.size();
  for (std::size_t i = c.given; i < known && !sig_->native; ++i) {
    const parameter& p = sig_->positional[i];
    if (p.required && (i < sig_->positional_only || c.keyword(p) == nullptr)) {
      return refuse("argument \"" + p.name + "\" is missing and has no default");
    }
  }
  bool open = false;
  const auto next = [&c, &open] {
    c.out.append(open ? "," : ",\"kwargs\":{");
    open = true;
  };
  PyObject* name = nullptr;
  PyObject* value = nullptr;
  Py_ssize_t at = 0;
  while (c.kwargs != nullptr && PyDict_Next(c.kwargs, &at, &name, &value) != 0) {
    if (!PyUnicode_Check(name)) return refuse("the names of keyword arguments must be str");
    const char* text = PyUnicode_AsUTF8AndSize(name, nullptr);
    if (text == nullptr) return false;
    std::size_t position = 0;
    const parameter* p = find(name, position);
    if (p == nullptr) return refuse("it has no argument \"" + std::string(text) + "\"");
    if (position < known) {
      if (position < c.given) return refuse("argument \"" + p->name + "\" is given twice, by position and by name");
      if (sig_->native) continue;
    }
    next();
    if (!c.enc.write_string(name)) return false;
    c.out.push(':');
    const nb::object held = nb::borrow(value);
    if (!write_value(c, *p, held.ptr(), {0, text})) return false;
  }
  for (const parameter& p : sig_->keyword_only) {
    if (c.keyword(p) != nullptr) continue;
    if (p.required) return refuse("argument \"" + p.name + "\" is missing and has no default");
    if (!sig_->native) continue;
    next();
    if (!c.enc.write_string(p.name_object.ptr())) return false;
    c.out.push(':');
    c.out.append(p.default_json);
  }
  if (open) c.out.push('}');
  return true;
}

void init_signature(nb::module_& m) {
  nb::class_<signature>(m, "Signature", "A task's signature, compiled by leveret._types.signature.")
      .def(
          "__init__",
          [](signature* self, const std::string& task, bool native, const nb::object& to_builtins, bool marks) {
            new (self) signature();
            self->task = task;
            self->native = native;
            self->marks = marks;
            self->to_builtins = to_builtins;
          },
          nb::arg("task"), nb::arg("native"), nb::arg("to_builtins"), nb::arg("marks") = false)
      .def(
          "add",
          [](signature& self, const std::string& kind, const std::string& name, int mask, const nb::object& check,
             bool required, const nb::object& fallback, const nb::object& types) {
            parameter p;
            p.name = name;
            p.name_object = nb::steal(PyUnicode_InternFromString(name.c_str()));
            p.mask = static_cast<std::uint8_t>(mask);
            p.check = check;
            p.types = describer(types);
            p.required = required;
            if (self.native && !required) {
              core::text_buffer out;
              encoder enc(out, self.to_builtins.ptr());
              if (!enc.write(fallback.ptr(), 3)) {
                const encode_failure& failure = enc.failure();
                if (failure.what == encode_failure::kind::python) throw nb::python_error();
                throw std::invalid_argument("the default of \"" + name + "\"" + failure.path + ": " + failure.text);
              }
              p.default_json.assign(out.view());
            }
            if (kind == "positional_only" || kind == "positional") {
              if (kind == "positional_only") ++self.positional_only;
              self.positional.push_back(std::move(p));
            } else if (kind == "keyword_only") {
              self.keyword_only.push_back(std::move(p));
            } else if (kind == "var_positional") {
              self.var_positional = std::move(p);
            } else {
              self.var_keyword = std::move(p);
            }
          },
          nb::arg("kind"), nb::arg("name"), nb::arg("mask"), nb::arg("check").none(), nb::arg("required"),
          nb::arg("default").none(), nb::arg("types").none() = nb::none(),
          "Adds a parameter. `mask` has the exact types that fit (1 int, 2 float, 4 str, 8 bool, 16 None). `check` "
          "gets the JSON of other values, and returns None or (path, error); without it, all values fit. `types` is a "
          "Describer, or None for only plain JSON. A value for which it returns a type is not checked again.");
  nb::class_<line_writer>(m, "LineWriter", "Writes a task's job lines.")
      .def(
          "__init__",
          [](line_writer* self, const signature& sig, nb::handle fields, std::optional<std::int64_t> expires_ms) {
            new (self) line_writer(std::make_shared<const signature>(sig), fields, expires_ms);
          },
          nb::arg("signature"), nb::arg("fields") = nb::none(), nb::arg("expires_ms") = nb::none(),
          "`fields` is a dict of the members that are the same in each line. By default only a retry count of 0.")
      .def(
          "line",
          [](const line_writer& self, const any_tuple& args, const any_dict& kwargs, nb::handle fields) {
            core::text_buffer out;
            if (!self.write(out, args.ptr(), kwargs.ptr(), fields.ptr())) throw nb::python_error();
            return nb::bytes(out.data(), out.size());
          },
          nb::arg("args"), nb::arg("kwargs"), nb::arg("fields") = nb::none(),
          "The line of one call, with its newline. `fields` is a dict of more members.");
}

}  // namespace leveret::bindings
