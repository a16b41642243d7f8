/// A message's body: immutable, shared bytes, followed by padding so that the codec can read them in place.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <new>
#include <optional>
#include <string_view>
#include <utility>

namespace leveret::core {

/// Shared immutable bytes. Copying is cheap: the bytes are copied only once, at creation. At least `kPadding` readable
/// zero bytes follow the last byte, so that simdjson can read without bounds checks.
///
/// The reference count and the bytes are in one allocation: a message is often freed on a different thread than the one
/// that created it, where each allocation is expensive to free. Bodies of at least half a full batch reuse memory
/// (body.cpp).
class body {
 public:
  static constexpr std::size_t kPadding = 64;

  body() noexcept = default;
  explicit body(std::string_view bytes) : body(bytes.size()) {
    if (!bytes.empty()) std::memcpy(bytes_, bytes.data(), bytes.size());
  }
  body(const body& other) noexcept : bytes_(other.bytes_), size_(other.size_) {
    if (bytes_ != nullptr) users().fetch_add(1, std::memory_order_relaxed);
  }
  body(body&& other) noexcept
      : bytes_(std::exchange(other.bytes_, nullptr)), size_(std::exchange(other.size_, std::size_t{0})) {}
  body& operator=(body other) noexcept {
    std::swap(bytes_, other.bytes_);
    std::swap(size_, other.size_);
    return *this;
  }
  ~body() {
    if (bytes_ != nullptr && users().fetch_sub(1, std::memory_order_acq_rel) == 1) {
      give_back(bytes_ - kHead, kHead + size_ + kPadding);
    }
  }

  /// A body of `size` bytes. The caller fills it through `writable()` before sharing it.
  [[nodiscard]] static body uninitialized(std::size_t size) { return body(size); }
  [[nodiscard]] char* writable() noexcept { return bytes_; }

  [[nodiscard]] const char* data() const noexcept { return bytes_ != nullptr ? bytes_ : kOnlyPadding; }
  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] bool empty() const noexcept { return size_ == 0; }
  [[nodiscard]] std::string_view view() const noexcept { return {data(), size_}; }

 private:
  using count = std::atomic<std::size_t>;
  static constexpr std::size_t kHead = alignof(std::max_align_t);  // room for the count; keeps the bytes aligned
  static_assert(sizeof(count) <= kHead);
  static constexpr char kOnlyPadding[kPadding] = {};  // of a body that has no memory; other programs may send one

  explicit body(std::size_t size) : bytes_(static_cast<char*>(allocate(kHead + size + kPadding)) + kHead), size_(size) {
    new (bytes_ - kHead) count(1);
    std::memset(bytes_ + size, 0, kPadding);
  }

  [[nodiscard]] static void* allocate(std::size_t bytes);
  static void give_back(void* memory, std::size_t bytes) noexcept;

  [[nodiscard]] count& users() const noexcept { return *std::launder(reinterpret_cast<count*>(bytes_ - kHead)); }

  char* bytes_ = nullptr;
  std::size_t size_ = 0;
};

/// Places bodies in memory that other processes can read in place (body.cpp), as long as there is room.
class shared_bodies {
 public:
  /// Call this before such bodies exist. `memory` is -1, and no body is placed here, if shared memory is not available,
  /// or in a forked copy of a process that has called it. A forked copy cannot read the bodies from before the fork.
  shared_bodies();

  /// The file descriptor of the memory. It stays open as long as the process lives.
  [[nodiscard]] int memory() const noexcept { return memory_; }
  [[nodiscard]] std::size_t bytes() const noexcept { return bytes_; }
  /// The offset of the body in that memory. Returns nullopt if the body is elsewhere.
  [[nodiscard]] std::optional<std::size_t> find(const body& b) const noexcept {
    const std::size_t at = reinterpret_cast<std::uintptr_t>(b.data()) - reinterpret_cast<std::uintptr_t>(base_);
    return memory_ >= 0 && at < bytes_ ? std::optional<std::size_t>(at) : std::nullopt;
  }

 private:
  int memory_ = -1;
  const char* base_ = nullptr;
  std::size_t bytes_ = 0;
};

}  // namespace leveret::core
