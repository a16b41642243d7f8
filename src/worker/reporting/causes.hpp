/// Counts a worker's failed attempts by task and cause. docs/adr/0042.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "codec/codec.hpp"
#include "handlers/attempt.hpp"

namespace leveret::core {

/// The first line of an error, with `#` for each word that has a digit. The exception's type stays, and so does a code
/// such as an HTTP status. At most 200 bytes.
[[nodiscard]] std::string cause_of(std::string_view error);
/// At most `bytes` of the first line of an error, and no half character at the end.
[[nodiscard]] std::string_view first_line(std::string_view error, std::size_t bytes);

/// Failures that find no room are not counted here. Readers get their number from the counts of the task.
class causes {
 public:
  static constexpr std::size_t kMost = 100;
  static constexpr std::size_t kMostOfTask = 20;
  /// A cause that has not occurred for this long makes room for a new one. Readers have seen its count by then.
  static constexpr unix_ms kIdle = 60'000;

  /// `queue`: as its users write it.
  void count(const failed_line& line, std::string_view queue, unix_ms now);
  /// Drops the causes that have not occurred after `time`.
  void forget_until(unix_ms time);
  /// Writes a JSON array.
  void write(json_writer& out) const;

 private:
  struct counted {
    std::string task;
    std::string cause;
    unix_ms first = 0;
    std::uint64_t count = 0;
    // Of its last failure:
    unix_ms time = 0;
    std::string error;
    std::string job;
    std::string queue;
  };

  /// The place for a new cause of this task. Null: there is none.
  [[nodiscard]] counted* room_for(const std::string& task, unix_ms now);

  std::vector<counted> all_;
};

}  // namespace leveret::core
