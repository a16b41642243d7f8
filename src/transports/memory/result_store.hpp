/// The results of the memory transport, in the order stored, found by message id or reply address. Not thread-safe.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <string>
#include <unordered_map>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core::memory {

/// A chunk is removed when it expires, or when there are too many bytes, oldest first. Of the chunks that their sender
/// has received, only kHandedBytes are kept, because they are needed only if another client looks them up.
/// Records have the same limit for themselves, and go before any result.
class result_store {
 public:
  static constexpr std::size_t kHandedBytes = 64u << 20;

  /// `handed`: the sender receives it at this moment.
  void add(result_chunk chunk, bool handed, unix_ms expires, std::uint64_t cap_bytes);
  /// The chunks for `reply` that have not been delivered, in the order stored. From now on they count as delivered.
  [[nodiscard]] std::vector<result_chunk> take(const std::string& reply);
  /// All chunks of a message.
  [[nodiscard]] std::vector<result_chunk> find(const std::string& id) const;
  /// As result_store::read_records.
  [[nodiscard]] record_page records(const std::string& part, const std::string& cursor) const;
  void erase(const erasure::chunk& what);
  void expire(unix_ms now);

 private:
  struct kept {
    result_chunk chunk;
    unix_ms expires = 0;
    bool handed = false;
  };
  using sequence = std::uint64_t;

  void drop(std::map<sequence, kept>::iterator which);
  /// Only if there is one.
  [[nodiscard]] std::map<sequence, kept>::iterator oldest_record();
  void hand(sequence number, kept& k);

  std::map<sequence, kept> all_;
  std::unordered_map<std::string, std::deque<sequence>> by_id_;
  std::unordered_map<std::string, std::deque<sequence>> waiting_;  // by reply, not delivered yet
  std::deque<sequence> handed_;                                    // may name removed chunks
  sequence last_ = 0;
  std::uint64_t bytes_ = 0;
  std::uint64_t handed_bytes_ = 0;
  std::uint64_t record_bytes_ = 0;
};

}  // namespace leveret::core::memory
