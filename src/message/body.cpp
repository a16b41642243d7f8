#include "message/body.hpp"

#include <pthread.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>

#include "base/system.hpp"

namespace leveret::core {
namespace {

/// Memory of bodies in this range of sizes is reused. The C library would return most of it to the system whenever a
/// few bodies are freed, and get zeroed pages again later, which costs a worker a tenth of its time.
constexpr std::size_t kLeastBlock = std::size_t{32} << 10;
// A full batch and the overhead of a body, rounded up to whole pages.
constexpr std::size_t kBlockBytes = std::size_t{68} << 10;
constexpr std::size_t kBlocks = 64;  // as many as a worker prefetches from one queue by default

// AddressSanitizer should find reads of freed bodies.
#if defined(__SANITIZE_ADDRESS__)
constexpr bool kUsedAgain = false;
#elif defined(__has_feature)
constexpr bool kUsedAgain = !__has_feature(address_sanitizer);
#else
constexpr bool kUsedAgain = true;
#endif

/// Blocks of one mapping. It takes at most 4.25 MiB, however many bodies there are. It has no lock, because a process
/// may be forked at any time.
class block_pool {
 public:
  /// Returns null if no block is free.
  [[nodiscard]] void* take() noexcept {
    char* const base = mapped();
    if (base == nullptr) return nullptr;
    std::uint64_t free = free_.load(std::memory_order_acquire);
    while (free != 0) {
      if (!free_.compare_exchange_weak(free, free & (free - 1), std::memory_order_acquire)) continue;
      // The lowest one, because it has most likely been used before.
      return base + static_cast<std::size_t>(__builtin_ctzll(free)) * kBlockBytes;
    }
    return nullptr;
  }
  /// Returns false if the block is not one of these.
  [[nodiscard]] bool give_back(void* block) noexcept {
    const char* const base = base_.load(std::memory_order_acquire);
    const auto offset = reinterpret_cast<std::uintptr_t>(block) - reinterpret_cast<std::uintptr_t>(base);
    if (base == nullptr || offset >= kBytes) return false;
    free_.fetch_or(std::uint64_t{1} << offset / kBlockBytes, std::memory_order_release);
    return true;
  }

  static constexpr std::size_t kBytes = kBlocks * kBlockBytes;

  /// Moves the blocks to memory that has a file descriptor. Returns the descriptor, or -1.
  [[nodiscard]] int share() noexcept {
    static const int memory = [this] {
      const int fresh = os::memory_file("leveret-bodies", false);
      if (fresh < 0) return -1;
      void* const mapped = ::ftruncate(fresh, kBytes) == 0
                               ? ::mmap(nullptr, kBytes, PROT_READ | PROT_WRITE, MAP_SHARED, fresh, 0)
                               : MAP_FAILED;
      char* none = nullptr;
      if (mapped != MAP_FAILED &&
          base_.compare_exchange_strong(none, static_cast<char*>(mapped), std::memory_order_acq_rel)) {
        shared_.store(true, std::memory_order_release);
        return fresh;
      }
      if (mapped != MAP_FAILED) ::munmap(mapped, kBytes);
      ::close(fresh);
      return -1;
    }();
    return shared_.load(std::memory_order_acquire) ? memory : -1;
  }
  [[nodiscard]] const char* base() const noexcept { return base_.load(std::memory_order_acquire); }
  /// In a forked copy of the process: replaces the shared memory with private memory, for bodies that the copy creates
  /// or frees.
  void leave() noexcept {
    if (!shared_.exchange(false)) return;
    constexpr int kInPlace = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED;
    if (::mmap(base_.load(), kBytes, PROT_READ | PROT_WRITE, kInPlace, -1, 0) != MAP_FAILED) return;
    base_.store(nullptr);  // what existed before the fork stays unchanged
    free_.store(UINT64_MAX);
  }

 private:
  static_assert(kBlocks == 64, "a bit each");

  [[nodiscard]] char* mapped() noexcept {
    char* base = base_.load(std::memory_order_acquire);
    if (base != nullptr) return base;
    void* const fresh = ::mmap(nullptr, kBytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (fresh == MAP_FAILED) return nullptr;
    if (base_.compare_exchange_strong(base, static_cast<char*>(fresh), std::memory_order_acq_rel)) return base_.load();
    ::munmap(fresh, kBytes);  // another thread was faster
    return base;
  }

  std::atomic<char*> base_{nullptr};
  std::atomic<std::uint64_t> free_{UINT64_MAX};
  std::atomic<bool> shared_{false};
};

block_pool blocks;

constexpr bool is_block(std::size_t bytes) noexcept {
  return kUsedAgain && bytes >= kLeastBlock && bytes <= kBlockBytes;
}

}  // namespace

shared_bodies::shared_bodies() {
  static const bool noticed = ::pthread_atfork(nullptr, nullptr, [] { blocks.leave(); }) == 0;
  if (!kUsedAgain || !noticed) return;
  memory_ = blocks.share();
  if (memory_ < 0) return;
  base_ = blocks.base();
  bytes_ = block_pool::kBytes;
}

void* body::allocate(std::size_t bytes) {
  void* const block = is_block(bytes) ? blocks.take() : nullptr;
  return block != nullptr ? block : ::operator new(bytes);
}

void body::give_back(void* memory, std::size_t bytes) noexcept {
  if (!is_block(bytes) || !blocks.give_back(memory)) ::operator delete(memory);
}

}  // namespace leveret::core
