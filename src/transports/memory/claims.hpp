/// The idempotency keys of the memory transport. Not thread-safe.
#pragma once

#include <string>
#include <unordered_map>

#include "message/claim.hpp"

namespace leveret::core::memory {

class claims {
 public:
  /// Reserves the key for the claim's job. Returns the job that has it afterwards, which may be another one.
  [[nodiscard]] std::string take(const claim& c, unix_ms now);
  [[nodiscard]] bool has(const std::string& key, unix_ms now) const;
  [[nodiscard]] bool is_held_by(const claim& c, unix_ms now) const {
    return has(c.key, now) && held_.at(c.key).job == c.job;
  }
  /// Keeps the key at least until then, if the claim's job has it.
  void extend(const claim& c, unix_ms until);
  void release_key(const claimed_key& k);
  /// Releases the key of a message that was removed without running.
  void release_key_of(const message& m);

 private:
  struct held {
    std::string job;
    unix_ms expires = 0;
  };
  std::unordered_map<std::string, held> held_;
  std::size_t sweep_at_ = 64;  // the number of keys at which expired ones are removed
};

}  // namespace leveret::core::memory
