/// Writes Python values as JSON by the rules of the wire contract (I-JSON). A value that cannot be sent exactly is
/// refused, with its path.
///
/// Exact int, float, str, bool, None, list, tuple and dict are written here. All other types (subclasses, dataclasses,
/// msgspec and attrs classes, datetime, UUID, Decimal, Enum, bytes, sets, NumPy's values) are converted by
/// leveret._types.encoding.to_builtins first, and then written and checked in the same way.
#pragma once

#include <string>

#include "bindings.hpp"
#include "codec/text_buffer.hpp"
#include "message/large.hpp"

namespace leveret::bindings {

/// Why a value cannot be encoded. `path` is relative to the value: "" or ".x[3]".
struct encode_failure {
  /// A ValueError, another one, a TypeError, or a Python error that is set.
  enum class kind { value, size, type, python } what = kind::value;
  std::string path;
  std::string text;
};

/// A leveret._types.describing.Describer, which finds the types that travel with a value. Empty if the reader takes
/// only plain JSON.
struct describer {
  describer() = default;
  /// `given` may be None.
  explicit describer(const nb::object& given)
      : call(given.is_none() ? nb::object() : given),
        is_needed(call.is_valid() && nb::cast<bool>(call.attr("is_needed"))),
        of_plain_values(is_needed && nb::cast<bool>(call.attr("of_plain_values"))) {}

  nb::object call;               ///< callable(value, its JSON as bytes) -> None or its type as JSON
  bool is_needed = false;        ///< false if the annotation says everything of a value that JSON can have
  bool of_plain_values = false;  ///< also needed for a value of JSON's own types: text for `UUID | str`
};

class encoder {
 public:
  /// `to_builtins` is leveret._types.encoding.to_builtins. It must exist as long as the encoder.
  explicit encoder(core::text_buffer& out, PyObject* to_builtins)
      : out_(out), to_builtins_(to_builtins), begin_(out.size()) {}

  /// Writes `value`. `depth` is the depth of `value` if it is a container (the job object has depth 1). Returns false
  /// if that fails; then `failure()` has the reason, and the text written so far is useless.
  [[nodiscard]] bool write(PyObject* value, std::size_t depth) {
    PyTypeObject* const type = Py_TYPE(value);
    if (type == &PyLong_Type) return write_integer(value);
    if (type == &PyUnicode_Type) return write_string(value);
    return write_other(value, depth);
  }
  /// Writes a str with quotes.
  [[nodiscard]] bool write_string(PyObject* value);

  /// As `write`. If the value may need a type, `type` becomes what `types` returns: None, or the type as JSON.
  ///
  /// Arrays are packed if their numbers would make the text large, unless their reader expects lists.
  [[nodiscard]] bool write_described(PyObject* value, std::size_t depth, const describer& types, nb::object& type) {
    const std::size_t start = out_.size();
    changed_ = false;
    described_ = types.is_needed;
    may_pack_ = described_ || !types.call.is_valid();
    if (!write(value, depth)) return false;
    if (!described_ || !(changed_ || types.of_plain_values)) return true;
    const bool is_described = describe(value, start, types, type);
    if (!has_packed_ || (is_described && !type.is_none())) return is_described;
    return write_unpacked(value, depth, start) && describe(value, start, types, type);
  }
  /// Writes the last value, which began at `start`, again with numbers.
  [[nodiscard, gnu::cold]] bool write_unpacked(PyObject* value, std::size_t depth, std::size_t start);
  [[nodiscard]] bool has_packed() const noexcept { return has_packed_; }
  /// The type of the last value, which began at `start` and has needed none: an empty one if a dict in it looks like a
  /// packed array, because readers unpack only values without a type. Otherwise no object.
  [[nodiscard]] nb::object type_if_mistaken(std::size_t start, const describer& types) const {
    return core::has_packed_array(out_.view().substr(start)) && types.call.is_valid() ? nb::str("{}") : nb::object();
  }
  /// `to_builtins` asks this for each array: whether to pack it. Throws if it has no room in either form.
  [[nodiscard]] static bool packs(std::size_t elements, std::size_t bytes, bool can_pack);
  /// Tries again after a write that began at `start` has failed: NaN, infinities, integers beyond 64 bits and text with
  /// lone surrogates become strings, and `type` says where they are. Other values pay nothing for this.
  [[nodiscard, gnu::cold]] bool write_spelled(PyObject* value, std::size_t depth, std::size_t start,
                                              const describer& types, nb::object& type);
  /// Writes the result of a job. If it needs a type, the text is `{,"value_type":…,"result":…}`, which is not JSON,
  /// but `append_result` accepts it.
  [[nodiscard]] bool write_result(PyObject* value, std::size_t depth, const describer& types);

  [[nodiscard]] const encode_failure& failure() const noexcept { return failure_; }

 private:
  bool describe(PyObject* value, std::size_t start, const describer& types, nb::object& type);
  bool fail_as_described();
  bool write_integer(PyObject* value);
  [[gnu::cold, gnu::noinline]] bool write_large_integer(PyObject* value);
  [[gnu::cold, gnu::noinline]] bool write_not_finite(double number);
  [[gnu::cold, gnu::noinline]] bool write_surrogates(PyObject* value);
  bool write_real(PyObject* value);
  bool write_sequence(PyObject* value, std::size_t depth);
  bool write_object(PyObject* value, std::size_t depth);
  bool write_key(PyObject* key, bool& converted);
  bool refuse_colliding_keys(PyObject* dict);
  bool write_other(PyObject* value, std::size_t depth);
  [[gnu::noinline]] bool write_converted(PyObject* value, std::size_t depth, bool packs_all);
  bool write_builtin(PyObject* value, std::size_t depth, bool& known);
  bool fail(encode_failure::kind what, std::string text);
  bool too_deep();
  [[gnu::cold]] bool too_large();
  [[nodiscard]] bool has_room(std::size_t bytes) const noexcept {
    return out_.size() - begin_ + bytes <= core::kMaxValueBytes;
  }
  /// Adds a step in front of the path, because failures are passed from the inside to the outside.
  bool at(const std::string& step) {
    failure_.path.insert(0, step);
    return false;
  }
  bool at_key(PyObject* key);

  core::text_buffer& out_;
  PyObject* to_builtins_;
  const std::size_t begin_;
  encode_failure failure_;
  bool may_pack_ = false;
  bool has_packed_ = false;
  bool changed_ = false;    // something was written that would be read as another type
  bool described_ = false;  // the value's type travels with it
  bool lenient_ = false;    // the text is for Python's `json`, which reads more than the contract allows
};

/// Returns the text of the current Python error, and clears it.
[[nodiscard]] std::string take_error_text();

}  // namespace leveret::bindings
