/// The keys of rates for which no job may start for now, because a handler has asked for that after a refusal.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <iterator>
#include <map>
#include <mutex>
#include <string>

#include "base/wall_clock.hpp"

namespace leveret::core {

/// By the names of their gates. Thread-safe.
class held_rates {
 public:
  /// Returns false if the gate is held that long already.
  bool hold(const std::string& gate, unix_ms until, unix_ms now) {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (until_.size() >= sweep_at_) {
      for (auto each = until_.begin(); each != until_.end();)
        each = each->second <= now ? until_.erase(each) : std::next(each);
      sweep_at_ = 2 * until_.size() + 1;
    }
    unix_ms& known = until_[gate];
    if (until <= std::max(known, now)) return false;
    known = until;
    last_end_.store(std::max(last_end_.load(), until));
    return true;
  }
  /// Cheap.
  [[nodiscard]] bool any(unix_ms now) const noexcept { return last_end_.load() > now; }
  /// When the last hold of a gate ends, or has ended. 0 if there was none.
  [[nodiscard]] unix_ms end_of(const std::string& gate) const {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto found = until_.find(gate);
    return found == until_.end() ? 0 : found->second;
  }

 private:
  mutable std::mutex mutex_;  // a leaf
  std::map<std::string, unix_ms> until_;
  std::size_t sweep_at_ = 0;  // the number of gates at which ended holds are removed
  std::atomic<unix_ms> last_end_{0};
};

}  // namespace leveret::core
