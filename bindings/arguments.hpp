/// A compiled Python task, and the conversion of a job's arguments to its parameters.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "bindings.hpp"
#include "codec/codec.hpp"
#include "contexts.hpp"
#include "encode.hpp"

namespace leveret::bindings {

/// The types that a parameter accepts without asking msgspec.
struct taken {
  enum bit : std::uint8_t {
    is_int = 1,
    is_float = 2,
    is_str = 4,
    is_bool = 8,
    is_none = 16,
    is_any = 32,
    is_bytes = 64
  };
};

struct parameter_in {
  std::string name;
  nb::object name_object;
  std::uint8_t mask = 0;
  nb::object decode;  ///< callable(bytes) -> value
  bool required = true;
  mutable nb::object quick_check;  ///< of leveret._types.dropped_fields, after its first use
};

struct python_handler {
  std::string name;
  nb::object function;
  nb::object failed;       ///< callable(exception, retry_count, last_attempt) -> (outcome, text, delay in ms, next)
  nb::object mismatch;     ///< callable(exception) -> (path, text)
  nb::object to_builtins;  ///< leveret._types.encoding.to_builtins
  describer result_types;
  nb::object spawn;      ///< of a coroutine function: callable(coroutine, context, pending); otherwise None
  nb::object context;    ///< a contextvars.Context, copied for each attempt
  nb::object current;    ///< the ContextVar of current_job
  nb::object describe;   ///< callable(*facts) -> the value for the ContextVar
  nb::object spec;       ///< the task's leveret._tasks.spec.Spec
  nb::object limit;      ///< callable(milliseconds) -> the function with the job's own time limit
  nb::object end_child;  ///< callable(exception or None): ends this process, the child of a handler that forked
  std::vector<parameter_in> positional;
  std::size_t positional_only = 0;
  std::vector<parameter_in> keyword_only;
  std::optional<parameter_in> var_positional;
  std::optional<parameter_in> var_keyword;
};

/// Converts UTF-8 to a str. Invalid bytes become U+FFFD.
[[nodiscard]] nb::object text(std::string_view utf8);
/// Converts a str to UTF-8. Lone surrogates become '?'.
[[nodiscard]] std::string utf8(nb::handle str);
/// Returns the current Python error, and clears it.
[[nodiscard]] nb::object take_raised();

/// The arguments of a call: positional ones, followed by the values of the named ones. Owns them.
class argument_list {
 public:
  argument_list() = default;
  argument_list(const argument_list&) = delete;
  argument_list& operator=(const argument_list&) = delete;
  ~argument_list() {
    for (std::size_t i = 0; i < size_; ++i) Py_DECREF(at(i));
  }

  void push(PyObject* owned) {
    if (size_ < kFew) {
      few_[size_ + kFront] = owned;
    } else {
      if (size_ == kFew) many_.assign(few_.begin(), few_.end());
      many_.push_back(owned);
    }
    ++size_;
  }
  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  /// Returns a borrowed reference.
  [[nodiscard]] PyObject* at(std::size_t i) noexcept { return slots()[kFront + i]; }
  /// Calls the function with these arguments, as `call_in_context` does.
  [[nodiscard]] PyObject* call(nb::handle context, nb::handle function, std::size_t positional, PyObject* names) {
    PyObject** const all = slots();
    all[0] = context.ptr();
    all[1] = function.ptr();
    return call_in_context(all, positional, names);
  }

 private:
  [[nodiscard]] PyObject** slots() noexcept { return size_ <= kFew ? few_.data() : many_.data(); }

  static constexpr std::size_t kFront = 2;  // slots for the context and the function
  static constexpr std::size_t kFew = 8;
  std::array<PyObject*, kFront + kFew> few_{};
  std::vector<PyObject*> many_;
  std::size_t size_ = 0;
};

/// Converts a job's arguments to the parameters. If some are missing, superfluous, or have the wrong type, `why` has
/// the reason and the path.
class binder {
 public:
  binder(const python_handler& handler, const core::decoded_job& job, argument_list& out);

  /// Returns false if the arguments do not fit. Throws nb::python_error for errors of the interpreter.
  [[nodiscard]] bool bind();
  /// The number of positional arguments. `names`, a tuple or null, names the others.
  [[nodiscard]] std::size_t positional() const noexcept { return positional_; }
  [[nodiscard]] PyObject* names() const noexcept { return names_.ptr(); }
  [[nodiscard]] const std::string& why() const noexcept { return why_; }
  /// Whether the reason is an argument for which the function has no parameter.
  [[nodiscard]] bool lacks_parameter() const noexcept { return lacks_parameter_; }

 private:
  [[nodiscard]] bool refuse(std::string why);
  [[nodiscard]] bool mismatched(const std::string& place);
  /// How many parameters have no default.
  [[nodiscard]] std::ptrdiff_t required() const;
  [[nodiscard]] bool take_foreign();
  [[nodiscard]] bool take_positional();
  /// Takes the members of `object` as named arguments. A foreign object may have more of them.
  [[nodiscard]] bool take_named(leveret_value object);
  [[nodiscard]] bool complete();
  [[nodiscard]] bool named(const parameter_in& p) const;
  [[nodiscard]] const parameter_in* find(std::string_view name, std::size_t& position) const;
  [[nodiscard]] PyObject* make(const parameter_in& p, const leveret_argument& value);
  /// As `make`, for jobs with `value_types`: the type of this value is under `place` in the object `list`.
  [[nodiscard]] PyObject* make_typed(const parameter_in& p, const leveret_argument& value, const char* list,
                                     const nb::object& place);
  /// Logs the fields of `json` that `made` lacks, and returns `made`, which may be null. With `names_class`, the job's
  /// types may have chosen another class than the annotation.
  PyObject* with_fields_checked(const parameter_in& p, nb::handle json, PyObject* made, bool names_class = false) const;

  const python_handler& handler_;
  const core::decoded_job& job_;
  argument_list& out_;
  std::size_t positional_ = 0;
  std::size_t keywords_ = 0;
  nb::object types_;          ///< the job's `value_types`, a dict, after the first use
  bool names_class_ = false;  ///< they name a class
  nb::object names_;
  std::string why_;
  bool lacks_parameter_ = false;
};

}  // namespace leveret::bindings
