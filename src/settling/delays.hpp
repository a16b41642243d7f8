/// Which delay a job gets that is retried or put back.
#pragma once

#include <chrono>
#include <cstdint>
#include <tuple>

#include "settling/settling.hpp"

namespace leveret::core {

/// Retries with the same count, and the same base and cap of their backoff, get the same delay.
using backoff_group = std::tuple<std::uint32_t, std::chrono::milliseconds, std::chrono::milliseconds>;
[[nodiscard]] backoff_group backoff_group_of(const failed_line& line, const settling_settings& settings);

/// Whether another worker may run a job that is put back, so that its delay should be short.
[[nodiscard]] bool is_known_elsewhere(const failed_line& line, const settling_settings& settings);

}  // namespace leveret::core
