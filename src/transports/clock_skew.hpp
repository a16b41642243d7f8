/// The warning of a worker whose clock differs from its server's.
#pragma once

#include <string>

#include "base/wall_clock.hpp"

namespace leveret::core {

inline constexpr unix_ms kMaxClockSkew = 5000;

[[nodiscard]] inline std::string clock_skew_text(bool is_ahead, const std::string& server) {
  return "this machine's clock is more than " + std::to_string(kMaxClockSkew / 1000) + " s " +
         (is_ahead ? "ahead of" : "behind") + " that of " + server +
         ", so delays, expiry and schedules can be off; synchronize both, for example with timedatectl set-ntp true";
}

}  // namespace leveret::core
