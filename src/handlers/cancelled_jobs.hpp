/// The cancelled jobs that a worker knows. The loop adds those that the transport reports, and pool threads check each
/// job before it starts. Thread-safe.
#pragma once

#include <atomic>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <unordered_map>

#include "base/wall_clock.hpp"

namespace leveret::core {

class cancelled_jobs {
 public:
  /// Returns false if the cancellation is known already, or a later one of the same id.
  bool add(std::string id, unix_ms time, bool terminate);
  /// As `job_control::cancelled_at`. A single load as long as no job was ever cancelled.
  [[nodiscard]] unix_ms time_of(std::string_view id) const {
    return any_.load(std::memory_order_acquire) ? find(id) : 0;
  }

 private:
  [[nodiscard]] unix_ms find(std::string_view id) const;

  std::atomic<bool> any_{false};
  mutable std::shared_mutex mutex_;  // a leaf
  std::unordered_map<std::string, unix_ms> ids_;
};

}  // namespace leveret::core
