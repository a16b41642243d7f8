/// The idempotency keys of jobs (claim.hpp), as every sender makes them. Pure functions.
///
/// `python/leveret/_options/idempotency.py` does the same in Python. contracts/README.md defines the form.
#pragma once

#include <chrono>
#include <string>
#include <string_view>

#include "codec/codec.hpp"

namespace leveret::core {

/// How long a key is reserved by default.
inline constexpr std::chrono::milliseconds kClaimWindow{86'400'000};
inline constexpr std::size_t kMaxIdempotencyKeyBytes = 255;

/// The key of a job that is sent with an idempotency key. Throws std::invalid_argument if that is too long.
[[nodiscard]] std::string claim_key(std::string_view task, std::string_view idempotency_key);
/// The key of a job that is identified by its arguments. Throws unsupported if there is no SHA-256.
[[nodiscard]] std::string claim_key(std::string_view task, leveret_value args, leveret_value kwargs);

}  // namespace leveret::core
