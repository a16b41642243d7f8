/// Ids: a message id is a UUIDv7 (RFC 9562). A job's id is `<id of its first message>/<line, from 1>`.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <random>
#include <string>
#include <string_view>

#include "base/wall_clock.hpp"

namespace leveret::core {

/// 64 random bits. Tests inject a seeded source.
using random_source = std::function<std::uint64_t()>;
/// Random numbers from the system: each thread has an engine, seeded from std::random_device. Thread-safe.
[[nodiscard]] random_source system_random();
/// Repeatable random numbers. Not thread-safe.
[[nodiscard]] random_source seeded_random(std::uint64_t seed);

/// How long to wait after a number of failures in a row: a random time from 0 to min(most, least * 2^failures). Both
/// limits are at least 1 ms. This is "Full Jitter" of M. Brooker, "Exponential Backoff And Jitter", AWS Architecture
/// Blog, 2015.
[[nodiscard]] std::chrono::milliseconds full_jitter(std::uint32_t failures, std::chrono::milliseconds least,
                                                    std::chrono::milliseconds most, const random_source& random);

/// A UUIDv7 in text (36 characters, lower case).
[[nodiscard]] std::string make_message_id(unix_ms now, const random_source& random);

/// Whether a message id is a UUIDv7, which was made for a single publication.
[[nodiscard]] constexpr bool is_unique_id(std::string_view id) noexcept {
  return id.size() == 36 && id[8] == '-' && id[13] == '-' && id[14] == '7' && id[18] == '-' && id[23] == '-';
}

/// When a message was created, from its id. 0: unknown.
[[nodiscard]] constexpr unix_ms time_of(std::string_view message_id) noexcept {
  if (!is_unique_id(message_id)) return 0;
  unix_ms time = 0;
  for (std::size_t i = 0; i < 13; ++i) {
    const char c = message_id[i];
    if (i == 8) continue;
    time = time << 4 | (c <= '9' ? c - '0' : (c | 0x20) - 'a' + 10);
  }
  return time;
}

[[nodiscard]] std::string make_job_id(std::string_view message_id, std::uint32_t line);
/// Splits `<message id>/<line>`. Returns false if the text does not have this form.
[[nodiscard]] bool split_job_id(std::string_view job_id, std::string_view& message_id, std::uint32_t& line);

}  // namespace leveret::core
