/// Spreads a queue over several queues of the broker, for more messages than one queue can handle.
///
/// Shard 0 is the queue itself, and the others are `<queue>.shard.1`, `<queue>.shard.2`, … The sender chooses the
/// number of shards, and publishes each message to the shard with the fewest unconfirmed messages; equal shards take
/// turns. Workers need no setting: shard numbers have no gaps, so a worker finds the shards that exist when it starts.
/// Messages in shard 0 have a header with the number of shards, from which running workers learn about new ones. A
/// sender's first message goes to shard 0, so there is always a message with this header.
///
/// Each shard is a FIFO queue, but the queue as a whole is not. Ordered queues (ordered.hpp) are not spread, because
/// they are shards by ordering key.
#pragma once

#include <cstdint>
#include <mutex>
#include <string>
#include <unordered_map>
#include <vector>

#include "message/message.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

inline constexpr const char* kHeaderShards = "x-leveret-shards";  ///< decimal, at least 2; in messages of shard 0

/// The number of shards that a message's header gives. 1 if the header is missing or invalid.
[[nodiscard]] std::uint32_t shards_said(const message& m) noexcept;
/// Throws std::invalid_argument if `shards` is not between 1 and kMaxShards, or if a shard's name would not be a valid
/// queue name.
void check_shards(const std::string& queue, std::uint32_t shards);

/// Chooses the shard for each message of a client. Thread-safe; its mutex is a leaf.
class shard_chooser {
 public:
  /// Returns the shard for the next message, and counts that message as unconfirmed.
  [[nodiscard]] std::uint32_t take(const std::string& queue, std::uint32_t shards);
  void answered(const std::string& queue, std::uint32_t shard);

 private:
  struct spread_queue {
    std::vector<std::uint32_t> unanswered;  // unconfirmed messages, by shard
    std::uint32_t next = 0;                 // whose turn it is among equal shards
  };
  std::mutex mutex_;
  std::unordered_map<std::string, spread_queue> queues_;
};

}  // namespace leveret::core
