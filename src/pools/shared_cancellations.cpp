#include "pools/shared_cancellations.hpp"

#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstring>
#include <functional>
#include <system_error>

namespace leveret::core {
namespace {

/// Only the used part of `id` is stored.
struct cancelled_entry {
  std::uint64_t older;  // the place of the next entry of its bucket; 0: none
  unix_ms time;
  std::uint8_t size;
  char id[255];
};

// A bucket has a place in its low bits, and the bits of its ids above.
constexpr unsigned kPlaceBits = 40;
constexpr std::uint64_t kPlaceMask = (std::uint64_t{1} << kPlaceBits) - 1;

std::uint64_t bit_of_id(std::uint64_t hash) noexcept {
  return std::uint64_t{1} << (kPlaceBits + hash / shared_cancellations::kBuckets % (64 - kPlaceBits));
}

}  // namespace

void shared_cancellations::add(std::string_view id, unix_ms time) const {
  cancelled_entry entry{};
  if (id.size() > sizeof entry.id) return;  // no job has such an id
  const std::uint64_t hash = std::hash<std::string_view>{}(id);
  std::atomic<std::uint64_t>& bucket = index_.buckets[hash % kBuckets];
  const std::uint64_t before = bucket.load(std::memory_order_relaxed);
  entry.older = before & kPlaceMask;
  entry.time = time;
  entry.size = static_cast<std::uint8_t>(id.size());
  std::memcpy(entry.id, id.data(), id.size());
  const std::size_t size = offsetof(cancelled_entry, id) + id.size();
  const std::uint64_t used = index_.bytes.load(std::memory_order_relaxed);
  const std::uint64_t place = first_entry_ + used;
  if (pwrite(file_, &entry, size, static_cast<off_t>(place)) != static_cast<ssize_t>(size)) {
    throw std::system_error(errno, std::generic_category(), "cannot tell the pool's processes of a cancelled job");
  }
  bucket.store((before & ~kPlaceMask) | bit_of_id(hash) | place, std::memory_order_release);
  index_.bytes.store(used + size, std::memory_order_release);
}

unix_ms shared_cancellations::find(std::string_view id) const noexcept {
  const std::uint64_t hash = std::hash<std::string_view>{}(id);
  const std::uint64_t bucket = index_.buckets[hash % kBuckets].load(std::memory_order_acquire);
  if ((bucket & bit_of_id(hash)) == 0) return 0;
  cancelled_entry entry{};
  for (std::uint64_t place = bucket & kPlaceMask; place != 0; place = entry.older) {
    if (pread(file_, &entry, sizeof entry, static_cast<off_t>(place)) <= 0) break;
    if (std::string_view(entry.id, entry.size) == id) return entry.time;
  }
  return 0;
}

}  // namespace leveret::core
