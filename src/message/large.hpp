/// Large messages wait in a queue of their own (`large_queue`). So workers take few of them in advance, also where the
/// broker counts only messages, and workers that cannot read them never get them.
#pragma once

#include <cstddef>
#include <cstring>
#include <string_view>

#include "message/packer.hpp"

namespace leveret::core {

/// The most bytes of a job, a result, a step or a told value.
inline constexpr std::size_t kMaxValueBytes = 64u << 20;
/// Workers of every release read a message of this size.
inline constexpr std::size_t kSmallBytes = 1u << 20;
/// A page of dead jobs ends when it has this size.
inline constexpr std::size_t kDeadPageBytes = 16u << 20;

/// Whether JSON has a packed array (contracts/README.md). Shorter texts would be small with the numbers too.
[[nodiscard]] inline bool has_packed_array(std::string_view json) noexcept {
  constexpr std::string_view kStart = R"({"leveret.array":")";
  return json.size() > kBatchBytes && ::memmem(json.data(), json.size(), kStart.data(), kStart.size()) != nullptr;
}

/// Whether a message with these lines is large. A batch of another program is not, however many small jobs it has.
[[nodiscard]] inline bool is_large(std::string_view lines) noexcept {
  if (lines.size() <= kSmallBytes) return has_packed_array(lines);
  return lines.substr(0, kSmallBytes).find('\n') == std::string_view::npos;
}

}  // namespace leveret::core
