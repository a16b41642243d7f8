/// A server is silent while it receives and stores a large value. That must not count as a lost connection.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>

#include "message/large.hpp"

namespace leveret::core {

/// How much longer than usual a request of this size may take: a second for each MB, but nothing up to 4 MiB.
[[nodiscard]] constexpr std::chrono::milliseconds time_for_large(std::size_t bytes) noexcept {
  constexpr std::size_t kSlowestBytesPerMs = 1000;
  return std::chrono::milliseconds(bytes <= 4 * kSmallBytes ? 0
                                                            : static_cast<std::int64_t>(bytes / kSlowestBytesPerMs));
}

}  // namespace leveret::core
