/// The cancelled jobs of a process pool, however many: a hash table that the worker process adds to and that children
/// read without a lock.
///
/// Its buckets are in the shared memory. Its entries follow that memory in the same file, and never change. A bucket
/// has the place of its newest entry, which has the place of the next older one. It also has one bit for each id in it,
/// so that most jobs that are not cancelled need no entry.
#pragma once

#include <atomic>
#include <cstdint>
#include <string_view>

#include "base/wall_clock.hpp"

namespace leveret::core {

class shared_cancellations {
 public:
  /// With millions of ids the chains get longer, and each job costs a few system calls more.
  static constexpr std::uint64_t kBuckets = 1u << 19;

  /// All zeros at first.
  struct index {
    alignas(64) std::atomic<std::uint64_t> bytes;  ///< of all entries
    std::atomic<std::uint64_t> buckets[kBuckets];
  };

  shared_cancellations(index& in, int file, std::uint64_t first_entry) noexcept
      : index_(in), file_(file), first_entry_(first_entry) {}

  /// Only in the worker process. Throws std::system_error if there is no memory left.
  void add(std::string_view id, unix_ms time) const;
  /// As `job_control::cancelled_at`.
  [[nodiscard]] unix_ms time_of(std::string_view id) const noexcept {
    return index_.bytes.load(std::memory_order_acquire) == 0 ? 0 : find(id);
  }

 private:
  [[nodiscard]] unix_ms find(std::string_view id) const noexcept;

  index& index_;
  int file_;
  std::uint64_t first_entry_;
};

}  // namespace leveret::core
