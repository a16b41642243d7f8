/// The states of a job. python/leveret/_jobs/states.py has the same ones, and `Job.state` explains each.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

namespace leveret::core {

enum class job_state : std::uint8_t {
  unknown,  ///< the broker has no trace of the job
  pending,  ///< it has not finished, and the broker cannot tell more
  scheduled,
  queued,
  parked,
  running,
  succeeded,
  dead,
  expired,
  cancelled
};

inline constexpr std::array<std::string_view, 10> kJobStateNames{
    "unknown", "pending", "scheduled", "queued", "parked", "running", "succeeded", "dead", "expired", "cancelled"};

[[nodiscard]] constexpr std::string_view state_name(job_state state) noexcept {
  return kJobStateNames[static_cast<std::size_t>(state)];
}

[[nodiscard]] constexpr std::optional<job_state> job_state_named(std::string_view name) noexcept {
  for (std::size_t i = 0; i < kJobStateNames.size(); ++i) {
    if (kJobStateNames[i] == name) return static_cast<job_state>(i);
  }
  return std::nullopt;
}

[[nodiscard]] constexpr bool is_finished(job_state state) noexcept { return state >= job_state::succeeded; }

}  // namespace leveret::core
