#include "encode.hpp"

#include <nanobind/stl/string.h>

#include <charconv>
#include <cmath>
#include <leveret/base64.hpp>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "codec/codec.hpp"
#include "codec/scanner.hpp"

namespace leveret::bindings {
namespace {

[[gnu::always_inline]] inline char* put_escaped(char* to, std::string_view text) {
  constexpr const char* kHex = "0123456789abcdef";
  for (const char c : text) {
    const auto byte = static_cast<unsigned char>(c);
    const char escape = core::json::kEscapeOf[byte];
    if (escape == 0) {
      *to++ = c;
      continue;
    }
    *to++ = '\\';
    *to++ = escape;
    if (escape == 'u') {
      *to++ = '0';
      *to++ = '0';
      *to++ = kHex[byte >> 4];
      *to++ = kHex[byte & 15];
    }
  }
  return to;
}

/// Needs no room for six bytes of each character.
[[gnu::noinline]] void append_long(core::text_buffer& out, std::string_view text) {
  constexpr std::size_t kPart = 256;
  static_cast<void>(out.reserve(text.size() + text.size() / 8 + 8 * kPart));
  out.push('"');
  while (!text.empty()) {
    const std::size_t plain = core::json::plain_bytes(text);
    out.append(text.substr(0, plain));
    const std::string_view part = text.substr(plain, kPart);
    out.commit(put_escaped(out.reserve(6 * kPart), part));
    text.remove_prefix(plain + part.size());
  }
  out.push('"');
}

void append_bytes(core::text_buffer& out, const char* bytes, std::size_t size) {
  const std::size_t digits = detail::base64_size(size);
  char* const to = out.reserve(digits + digits / 8 + 2);  // so that the rest of a large job needs no copy of them
  detail::write_base64(reinterpret_cast<const unsigned char*>(bytes), size, to + 1);
  to[0] = to[digits + 1] = '"';
  out.commit(to + digits + 2);
}

/// The arrays that one call of `to_builtins` has met.
struct met_arrays {
  bool is_writing = false;
  std::size_t least_bytes = 0;  ///< of the text with them
  bool may_pack = false;
  bool packs_all = false;
  bool has_packed = false;
  bool could_pack_more = false;
};
thread_local met_arrays converting;  // NOLINT(*-avoid-non-const-global-variables): msgspec is in between

constexpr const char* kTooLarge = "too large: JSON may have 64 MiB in all; store the data, and pass where it is";

std::string type_name(PyObject* value) {
  const nb::object type = nb::borrow(reinterpret_cast<PyObject*>(Py_TYPE(value)));
  const auto module = nb::cast<std::string>(nb::str(type.attr("__module__")));
  const auto name = nb::cast<std::string>(nb::str(type.attr("__qualname__")));
  return module == "builtins" || module == "__main__" ? name : module + "." + name;
}

std::string repr_of(PyObject* value) {
  PyObject* text = PyObject_ASCII(value);
  if (text == nullptr) {
    PyErr_Clear();
    return "?";
  }
  auto out = nb::cast<std::string>(nb::steal<nb::str>(text));
  if (out.size() > 60) out = out.substr(0, 57) + "...";
  return out;
}

}  // namespace

std::string take_error_text() {
  const nb::python_error error;
  return nb::cast<std::string>(nb::str(error.value()));
}

bool encoder::describe(PyObject* value, std::size_t start, const describer& types, nb::object& type) {
  const nb::bytes json(out_.data() + start, out_.size() - start);
  type = nb::steal(PyObject_CallFunctionObjArgs(types.call.ptr(), value, json.ptr(), nullptr));
  return type.is_valid() || fail_as_described();
}

bool encoder::write_spelled(PyObject* value, std::size_t depth, std::size_t start, const describer& types,
                            nb::object& type) {
  if (!types.call.is_valid() || failure_.what == encode_failure::kind::python ||
      failure_.what == encode_failure::kind::size)
    return false;
  out_.truncate(start);
  lenient_ = true;
  const bool written = write(value, depth);
  lenient_ = false;
  if (!written) return false;
  const nb::bytes json(out_.data() + start, out_.size() - start);
  const nb::object both = nb::steal(PyObject_CallMethod(types.call.ptr(), "spell", "OO", value, json.ptr()));
  if (has_packed_ && may_pack_ && !both.is_valid()) {
    PyErr_Clear();
    may_pack_ = false;
    return write_spelled(value, depth, start, types, type);
  }
  if (!both.is_valid()) return fail_as_described();
  const nb::object form = both[0];
  type = both[1];
  out_.truncate(start);
  return write(form.ptr(), depth);
}

bool encoder::write_unpacked(PyObject* value, std::size_t depth, std::size_t start) {
  if (PyErr_Occurred() != nullptr) return false;
  out_.truncate(start);
  may_pack_ = has_packed_ = false;
  return write(value, depth);
}

bool encoder::packs(std::size_t elements, std::size_t bytes, bool can_pack) {
  met_arrays alone;
  met_arrays& met = converting.is_writing ? converting : alone;
  const std::size_t as_numbers = 2 * elements;  // a digit and a comma
  can_pack = can_pack && met.may_pack;
  const bool pack = can_pack && (met.packs_all || met.least_bytes + as_numbers > core::kSmallBytes);
  met.least_bytes += pack ? detail::base64_size(bytes) : as_numbers;
  if (met.least_bytes > core::kMaxValueBytes) throw nb::type_error(kTooLarge);
  if (can_pack) (pack ? met.has_packed : met.could_pack_more) = true;
  return pack;
}

bool encoder::too_large() { return fail(encode_failure::kind::size, kTooLarge); }

bool encoder::fail_as_described() {
  if (PyErr_ExceptionMatches(PyExc_TypeError) == 0) return fail(encode_failure::kind::python, {});
  const std::string said = take_error_text();  // "PATH: TEXT"
  const std::size_t colon = said.find(": ");
  if (colon == std::string::npos) return fail(encode_failure::kind::type, said);
  fail(encode_failure::kind::type, said.substr(colon + 2));
  return at(said.substr(0, colon));
}

bool encoder::write_result(PyObject* value, std::size_t depth, const describer& types) {
  const std::size_t start = out_.size();
  nb::object type;
  if (!write_described(value, depth, types, type) && !write_spelled(value, depth, start, types, type)) return false;
  if (!type.is_valid() || type.is_none()) type = type_if_mistaken(start, types);
  if (!type.is_valid()) return true;
  const std::string plain(out_.view().substr(start));
  out_.truncate(start);
  out_.append("{,\"value_type\":");
  out_.append(nb::cast<std::string>(type));
  out_.append(",\"result\":");
  out_.append(plain);
  out_.push('}');
  return true;
}

bool encoder::fail(encode_failure::kind what, std::string text) {
  failure_ = {what, {}, std::move(text)};
  return false;
}

bool encoder::too_deep() {
  return fail(encode_failure::kind::value,
              "nested deeper than " + std::to_string(core::kMaxDepth) +
                  " levels (the job itself is level 1), or it contains itself; send a flatter value");
}

bool encoder::write_integer(PyObject* value) {
  int overflow = 0;
  const long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
  if (overflow == 0) {
    out_.append_integer(number);
    return true;
  }
  if (overflow > 0) {
    const unsigned long long large = PyLong_AsUnsignedLongLong(value);
    if (PyErr_Occurred() == nullptr) {
      out_.append_integer(large);
      return true;
    }
    PyErr_Clear();
  }
  return write_large_integer(value);
}

bool encoder::write_large_integer(PyObject* value) {
  if (!lenient_) return fail(encode_failure::kind::value, "an integer outside -2^63 to 2^64-1; send it as a str");
  const nb::object digits = nb::steal(PyObject_Str(value));
  if (!digits.is_valid()) {
    PyErr_Clear();
    return fail(encode_failure::kind::value,
                "an integer with more digits than sys.get_int_max_str_digits(); send it as bytes");
  }
  out_.append(nb::cast<std::string>(digits));
  return true;
}

bool encoder::write_not_finite(double number) {
  if (!lenient_) {
    return fail(encode_failure::kind::value, std::string(std::isnan(number) ? "NaN" : "infinity") +
                                                 " cannot be written as JSON; use None or a str instead");
  }
  if (number < 0) out_.push('-');
  out_.append(std::isnan(number) ? "NaN" : "Infinity");
  return true;
}

bool encoder::write_surrogates(PyObject* value) {
  PyErr_Clear();
  if (!lenient_) {
    return fail(encode_failure::kind::value,
                "a str with a lone surrogate is not Unicode text; send bytes, or decode with errors='replace'");
  }
  // Not as escapes, because a reader would join two of them into one character.
  const auto bytes = nb::steal<nb::bytes>(PyUnicode_AsEncodedString(value, "utf-8", "surrogatepass"));
  if (!bytes.is_valid()) return fail(encode_failure::kind::python, {});
  out_.push('"');
  out_.commit(put_escaped(out_.reserve(bytes.size() * 6), {bytes.c_str(), bytes.size()}));
  out_.push('"');
  return true;
}

bool encoder::write_real(PyObject* value) {
  const double number = PyFloat_AsDouble(value);
  if (!std::isfinite(number)) return write_not_finite(number);
  char* const to = out_.reserve(40);
  char* end = std::to_chars(to, to + 32, number).ptr;
  // "3" would be read as an int, so a float keeps its point.
  bool integral = true;
  for (const char* c = to; c != end; ++c) integral = integral && *c != '.' && *c != 'e';
  if (integral) {
    *end++ = '.';
    *end++ = '0';
  }
  out_.commit(end);
  return true;
}

bool encoder::write_string(PyObject* value) {
  constexpr std::size_t kLong = 256;
  // Asked first, because Python makes UTF-8 of the whole text.
  Py_ssize_t length = PyUnicode_GetLength(value);
  if (!has_room(static_cast<std::size_t>(length))) return too_large();
  const char* const data = PyUnicode_AsUTF8AndSize(value, &length);
  if (data == nullptr) return write_surrogates(value);
  const auto size = static_cast<std::size_t>(length);
  if (size > kLong) {
    append_long(out_, {data, size});
    return true;
  }
  char* to = out_.reserve(size * 6 + 2);
  *to++ = '"';
  to = put_escaped(to, {data, size});
  *to++ = '"';
  out_.commit(to);
  return true;
}

bool encoder::write_sequence(PyObject* value, std::size_t depth) {
  if (depth > core::kMaxDepth) return too_deep();
  out_.push('[');
  const bool is_list = PyList_Check(value);
  changed_ = changed_ || !is_list;
  // Reads the size every time, because encoding an element can run Python code that changes the list.
  for (Py_ssize_t i = 0; i < Py_SIZE(value); ++i) {
    if (!has_room(0)) return too_large();
    if (i != 0) out_.push(',');
    const nb::object element = nb::borrow(is_list ? NB_LIST_GET_ITEM(value, i) : NB_TUPLE_GET_ITEM(value, i));
    if (!write(element.ptr(), depth + 1)) return at("[" + std::to_string(i) + "]");
  }
  out_.push(']');
  return true;
}

bool encoder::write_key(PyObject* key, bool& converted) {
  if (Py_TYPE(key) == &PyUnicode_Type) return write_string(key);
  if (!has_room(0)) return too_large();
  converted = true;
  changed_ = true;
  nb::object plain = nb::borrow(key);
  if (Py_TYPE(key) != &PyLong_Type) {
    plain = nb::steal(call_one(to_builtins_, key));
    if (!plain.is_valid()) {
      if (PyErr_ExceptionMatches(PyExc_TypeError) == 0) return fail(encode_failure::kind::python, {});
      PyErr_Clear();
      plain = nb::none();
    }
  }
  if (Py_TYPE(plain.ptr()) == &PyUnicode_Type) return write_string(plain.ptr());
  if (Py_TYPE(plain.ptr()) != &PyLong_Type) {
    return fail(encode_failure::kind::type,
                "a dict key of type " + type_name(key) + " cannot be written as JSON; use str or int keys");
  }
  out_.push('"');
  if (!write_integer(plain.ptr())) return false;
  out_.push('"');
  return true;
}

/// Keys of different types can have the same name: {1: …, "1": …}. Checked only if a key was converted.
bool encoder::refuse_colliding_keys(PyObject* dict) {
  std::unordered_map<std::string, nb::object> names;
  PyObject* key = nullptr;
  Py_ssize_t position = 0;
  while (PyDict_Next(dict, &position, &key, nullptr) != 0) {
    const nb::object held = nb::borrow(key);
    core::text_buffer name;
    bool converted = false;
    encoder sub(name, to_builtins_);
    sub.lenient_ = lenient_;
    if (!sub.write_key(key, converted)) {
      failure_ = sub.failure();
      return false;
    }
    const auto [found, inserted] = names.emplace(std::string(name.view()), held);
    if (!inserted) {
      return fail(encode_failure::kind::value, "the dict keys " + repr_of(found->second.ptr()) + " and " +
                                                   repr_of(key) + " are one name in JSON, " + std::string(name.view()) +
                                                   "; keep one");
    }
  }
  return true;
}

bool encoder::at_key(PyObject* key) {
  std::string step;
  if (PyUnicode_Check(key) && PyUnicode_IsIdentifier(key) == 1) {
    step = "." + nb::cast<std::string>(nb::str(nb::handle(key)));
  } else {
    step = "[" + repr_of(key) + "]";
  }
  return at(step);
}

bool encoder::write_object(PyObject* value, std::size_t depth) {
  if (depth > core::kMaxDepth) return too_deep();
  out_.push('{');
  bool converted = false;
  bool first = true;
  PyObject* borrowed_key = nullptr;
  PyObject* borrowed_member = nullptr;
  Py_ssize_t position = 0;
  while (PyDict_Next(value, &position, &borrowed_key, &borrowed_member) != 0) {
    // Own references, because encoding a member can run Python code that changes the dict.
    const nb::object key = nb::borrow(borrowed_key);
    const nb::object member = nb::borrow(borrowed_member);
    if (!first) out_.push(',');
    first = false;
    if (!write_key(key.ptr(), converted)) return false;
    out_.push(':');
    if (!write(member.ptr(), depth + 1)) return at_key(key.ptr());
  }
  out_.push('}');
  return !converted || refuse_colliding_keys(value);
}

bool encoder::write_builtin(PyObject* value, std::size_t depth, bool& known) {
  known = true;
  PyTypeObject* const type = Py_TYPE(value);
  if (type == &PyLong_Type) return write_integer(value);
  if (type == &PyUnicode_Type) return write_string(value);
  if (type == &PyFloat_Type) return write_real(value);
  if (type == &PyBool_Type) {
    out_.append(value == Py_True ? "true" : "false");
    return true;
  }
  if (value == Py_None) {
    out_.append("null");
    return true;
  }
  if (type == &PyList_Type || type == &PyTuple_Type) return write_sequence(value, depth);
  if (type == &PyDict_Type) return write_object(value, depth);
  known = false;
  return false;
}

bool encoder::write_other(PyObject* value, std::size_t depth) {
  bool known = false;
  if (write_builtin(value, depth, known)) return true;
  return !known && write_converted(value, depth, false);
}

bool encoder::write_converted(PyObject* value, std::size_t depth, bool packs_all) {
  changed_ = true;
  if (const bool is_bytes = PyBytes_CheckExact(value); is_bytes || PyByteArray_CheckExact(value)) {
    const auto size = static_cast<std::size_t>(Py_SIZE(value));
    if (!has_room(detail::base64_size(size))) return too_large();
    append_bytes(out_, is_bytes ? PyBytes_AsString(value) : PyByteArray_AsString(value), size);
    return true;
  }
  const std::size_t start = out_.size();
  const met_arrays outer = std::exchange(converting, {true, start - begin_, may_pack_, packs_all || has_packed_});
  PyObject* typed = Py_False;
  if (described_) typed = lenient_ ? Py_None : Py_True;
  const nb::object plain = nb::steal(PyObject_CallFunctionObjArgs(to_builtins_, value, typed, nullptr));
  const met_arrays met = std::exchange(converting, outer);
  has_packed_ = has_packed_ || met.has_packed;
  if (!plain.is_valid()) {
    if (met.least_bytes > core::kMaxValueBytes) {
      PyErr_Clear();
      return too_large();
    }
    if (PyErr_ExceptionMatches(PyExc_RecursionError) != 0) {
      PyErr_Clear();
      return too_deep();
    }
    if (PyErr_ExceptionMatches(PyExc_TypeError) == 0) return fail(encode_failure::kind::python, {});
    // The text names the innermost value that cannot be encoded.
    return fail(encode_failure::kind::type, take_error_text());
  }
  bool known = false;
  const bool written = write_builtin(plain.ptr(), depth, known);
  // Only now is it known how many digits the numbers have.
  if (met.could_pack_more && !packs_all && out_.size() - begin_ > core::kSmallBytes && PyErr_Occurred() == nullptr) {
    out_.truncate(start);
    return write_converted(value, depth, true);
  }
  if (known) return written;
  return fail(encode_failure::kind::type, "a value of type " + type_name(value) + " cannot be written as JSON");
}

}  // namespace leveret::bindings
