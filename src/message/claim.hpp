/// Idempotency keys: a job can claim a key, so that a second send with the same key finds the first job. See
/// docs/adr/0023-idempotent-sends.md.
///
/// A message with one job claims a key through a header. The transport reserves the key in the same step that stores
/// the message. Messages that replace this one (retries, for example) carry the header too, so that the program that
/// ends the job knows which key to release. Only the job that has the key can release it.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>

#include "message/message.hpp"

namespace leveret::core {

/// `<until> <expires> <job id> <key>`, where until is `window`, `start` or `end`.
inline constexpr const char* kHeaderClaim = "x-leveret-once";
/// The message is to replace the waiting job that has its key, or has done so. The value differs for each send, because
/// such a message takes the id of that job's first message.
inline constexpr const char* kHeaderReplaces = "x-leveret-replaces";

/// The largest size of task and key together: a task name of 255 bytes, a key of 255 bytes, and separators.
inline constexpr std::size_t kMaxClaimKey = 600;

enum class held_until : std::uint8_t {
  window,  ///< until `expires`, whatever happens to the job
  start,   ///< or until just before its handler begins
  end      ///< or until it has ended
};

struct claim {
  held_until until = held_until::window;
  unix_ms expires = 0;
  std::string job;  ///< its id, without spaces
  std::string key;  ///< unique in the broker, because it contains the task's name
};

/// The key that a job with a chosen id holds until it has ended or is cancelled.
[[nodiscard]] inline std::string key_of_id(const std::string& chosen_id) { return "id:" + chosen_id; }
/// A store has this key for `kNotedFor` after a cancellation has released `key`. A new job may hold `key` then, so the
/// cancelled job must not release it again when a worker drops it.
[[nodiscard]] inline std::string released_note(const std::string& key) { return "released:" + key; }
inline constexpr std::chrono::hours kNotedFor{24 * 366};

/// The first character of a key's value while its sender publishes to RabbitMQ: transports/with_store/store_claims.hpp.
inline constexpr char kSending = '?';
/// Whether a key has such a value. A job's id may begin in the same way, but has no space.
[[nodiscard]] inline bool is_sending(const std::string& value) {
  return !value.empty() && value.front() == kSending && value.find(' ') != std::string::npos;
}

/// The key that says whose jobs a store next to RabbitMQ keeps, and its value in a new file or schema: see
/// transports/with_store/sql/store_owner.hpp.
inline constexpr const char* kOwnerKey = "owner of the store";
inline constexpr const char* kNewStore = "new";

[[nodiscard]] std::string claim_text(const claim& c);
/// Returns nullopt if `text` is not a valid header value.
[[nodiscard]] std::optional<claim> read_claim(const std::string& text);

/// The claim of a message. Returns nullopt if the header is missing or malformed.
[[nodiscard]] std::optional<claim> claim_of(const message& m);

}  // namespace leveret::core
