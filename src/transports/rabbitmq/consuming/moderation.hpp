/// Interrupt moderation: when a consumer's connection reads its socket less often. Each read wakes the loop and a
/// pool thread, so with a large prefetch, fewer and larger reads bring small messages a fifth faster. All other work of
/// the connection waits during the pause.
#pragma once

#include <chrono>
#include <cstddef>

namespace leveret::core::rabbitmq {

/// How long the connection pauses.
inline constexpr std::chrono::microseconds kModeration{150};

/// Whether many small messages are coming: a round received several with this average size, and the broker may send
/// half of the prefetch without an acknowledgement. With large messages, a round costs little compared with what it
/// receives. A broker that waits for acknowledgements must not wait longer.
[[nodiscard]] constexpr bool is_flood(std::size_t messages, double mean_bytes, std::size_t unsettled,
                                      std::size_t prefetch) noexcept {
  constexpr std::size_t kSeveral = 4;
  constexpr double kSmall = 4 * 1024;
  return messages >= kSeveral && mean_bytes <= kSmall && unsettled <= prefetch / 2;
}

}  // namespace leveret::core::rabbitmq
