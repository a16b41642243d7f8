/// Removes in limited steps what has expired, apart from results and gates: idempotency keys, reports, cancellations
/// and idle queues. Same thread as the store. Throws database_error.
#pragma once

#include <chrono>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

class expiry {
 public:
  explicit expiry(store& of) : s_(of) {}

  /// Whether `step` has work. Only reads. Only workers search for cancellations and queues, which takes longer.
  [[nodiscard]] bool is_due(unix_ms now, bool is_worker);
  /// In a transaction. `may_remove_queues`: no program can still use the key of a removed queue.
  void step(unix_ms now, bool may_remove_queues);

 private:
  using steady = std::chrono::steady_clock;
  /// A queue with all its parts.
  struct family {
    std::vector<std::string> parts;
    bool is_used = false;
    unix_ms idle_since = 0;  ///< as stored; 0: not marked
  };

  void read_cancellations(unix_ms now);
  /// Takes those from `cancellations_` whose jobs are in the next messages. Returns true after the last message.
  [[nodiscard]] bool search_messages();
  /// The families that need a mark, have a wrong one, or have been idle for long enough.
  [[nodiscard]] std::map<std::string, family> families_to_change(unix_ms now);
  void change_queues(unix_ms now, bool may_remove);

  store& s_;
  steady::time_point next_check_;
  steady::time_point next_search_;
  bool has_expired_rows_ = false;
  bool has_queues_to_change_ = false;
  std::map<std::string, std::int64_t, std::less<>> cancellations_;  // old ones whose job was not found yet, with `n`
  std::int64_t last_cancellation_ = 0;                              // 0: all were read
  message_key last_message_ = 0;
};

}  // namespace leveret::core::sqlite
