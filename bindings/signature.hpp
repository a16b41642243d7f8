/// A task's signature, compiled once, so that a call can usually be bound, checked and written without Python code.
/// Also writes the lines of jobs.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "bindings.hpp"
#include "codec/text_buffer.hpp"
#include "encode.hpp"

namespace leveret::bindings {

/// What a parameter accepts. `mask` is a set of exact types that need no further check. 0 with `check` None: any value.
struct parameter {
  enum mask_bit : std::uint8_t { is_int = 1, is_float = 2, is_str = 4, is_bool = 8, is_none = 16, is_bytes = 64 };

  std::string name;
  nb::object name_object;  ///< interned str
  std::uint8_t mask = 0;
  nb::object check;  ///< callable(bytes) -> None or the error (leveret._types.signature); None: any value
  describer types;   ///< checks the values for which it returns a type
  bool required = true;
  std::string default_json;  ///< of a native task: written if a call omits the argument
};

struct signature {
  std::string task;
  bool native = false;  ///< resolve names and defaults here, for handlers in C++
  bool marks = false;   ///< a call with an optional argument gets `checked` (contracts/README.md)
  std::vector<parameter> positional;
  std::size_t positional_only = 0;  ///< the number of parameters that cannot be given by name
  std::vector<parameter> keyword_only;
  std::optional<parameter> var_positional;
  std::optional<parameter> var_keyword;
  nb::object to_builtins;  ///< leveret._types.encoding.to_builtins
};

/// Writes the lines of a task's jobs. Two threads must not use it at the same time. The GIL ensures that, and each call
/// has its own buffer.
class line_writer {
 public:
  /// `fields`: a dict of the members that are the same in each line. None: only a retry count of 0.
  line_writer(std::shared_ptr<const signature> sig, nb::handle fields, std::optional<std::int64_t> expires_ms);

  /// Appends the line of a call, with its newline, to `out`. `args` is a tuple, and `kwargs` a dict or null. `fields`:
  /// a dict of more members, or None or null. Returns false with a Python error set (TypeError or
  /// ValueError for arguments that cannot be sent). Then `out` is unchanged.
  [[nodiscard]] bool write(core::text_buffer& out, PyObject* args, PyObject* kwargs, PyObject* fields = nullptr) const;

  [[nodiscard]] const signature& sig() const noexcept { return *sig_; }

 private:
  struct call;
  struct place;
  bool write_arguments(call& c) const;
  bool write_fields(core::text_buffer& out, PyObject* fields) const;
  bool write_positional(call& c) const;
  bool write_keywords(call& c) const;
  bool write_value(call& c, const parameter& p, PyObject* value, const place& where) const;
  static void note_type(call& c, const nb::object& type, const place& where);
  const parameter* find(PyObject* name, std::size_t& position) const;
  [[nodiscard]] bool refuse_value(const call& c, const place& where) const;
  [[nodiscard]] bool refuse(const std::string& text) const;

  std::shared_ptr<const signature> sig_;
  std::string head_;  ///< {"task":"…"
  std::string tail_;  ///< ,"retry_count":0…
  std::optional<std::int64_t> expires_ms_;
};

}  // namespace leveret::bindings
