/// A value that workers read from a job without its handler: the key or the cost of a limit, or its group in a batch
/// task.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "handlers/limit_key.hpp"

namespace leveret::core {

/// Where the jobs of a task have such a value. A signature says so with the members `position`, `field`, `default` and
/// `type` of an object.
struct job_value {
  job_value() = default;
  job_value(std::string called, std::string_view object);

  std::string name;                ///< of the parameter, or of the field; empty: there is no such value
  std::int64_t position = -1;      ///< of the parameter; -1: it is only passed by name
  std::string field;               ///< the value is this member or element of the only argument; empty: the argument
  std::string otherwise = "null";  ///< its default, as JSON
  key_type type = key_type::any;   ///< "uuid" or "decimal" in the signature

  /// The value as JSON. For a foreign object, `name` is that of a member.
  [[nodiscard]] std::string_view of(std::string_view line, bool foreign) const;
  /// The same as `key_text`.
  [[nodiscard]] std::string text_of(std::string_view line, bool foreign) const {
    return key_text(of(line, foreign), type);
  }
};

/// A member of an object of a signature. `otherwise` if it is missing.
[[nodiscard]] std::int64_t number_in(std::string_view object, std::string_view name, std::int64_t otherwise);
/// The same for a name. Throws std::invalid_argument if it is too long or has control characters.
[[nodiscard]] std::string name_in(std::string_view object, const std::string& name);

}  // namespace leveret::core
