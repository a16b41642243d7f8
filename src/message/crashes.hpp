/// What a job's `max_crashes` means for its message.
///
/// With a limit of 1, no fault may start the job twice. Such a job has a message of its own. If the broker can change a
/// delivered message, the worker marks it before the job begins. Otherwise a redelivered message may have begun. A job
/// that may have begun is dead.
#pragma once

#include <charconv>
#include <cstdint>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// The message's jobs may have begun. One that may start only once is never started again.
inline constexpr const char* kHeaderBegun = "x-leveret-begun";

/// The number of crashes after which jobs of a message with these headers are dead. Returns `otherwise` if no header
/// sets it.
[[nodiscard]] inline std::int32_t max_crashes_of(const std::vector<header>& headers, std::int32_t otherwise) {
  for (const header& each : headers) {
    if (each.name != kHeaderMaxCrashes) continue;
    std::int32_t given = 0;
    std::from_chars(each.value.data(), each.value.data() + each.value.size(), given);
    return given > 0 ? given : otherwise;  // the header may come from any program
  }
  return otherwise;
}

[[nodiscard]] inline bool starts_once(const std::vector<header>& headers) { return max_crashes_of(headers, 0) == 1; }
[[nodiscard]] inline bool starts_once(const message& m) { return starts_once(m.headers); }

}  // namespace leveret::core
