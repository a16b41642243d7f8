/// The content of the sidecar `<file>-bell` (bell.hpp). It has the native byte
/// order, because the file is used on a single machine. Programs of different releases share the file, so no field may
/// move, and its size may not change. Releases that do not know a field leave it at zero or as it is.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>

namespace leveret::core::sqlite {

/// At the start of the file.
struct bell_header {
  char magic[8];
  std::uint32_t version;
  std::uint32_t slots;
  std::uint64_t id;                                ///< random; identifies this sidecar
  alignas(64) std::atomic<std::uint32_t> next;     ///< the next free ticket
  alignas(64) std::atomic<std::uint32_t> serving;  ///< futex: the ticket whose turn it is
  std::atomic<std::uint32_t> holder;               ///< the last process that got the write lock
  std::atomic<std::uint32_t> top;                  ///< slots from here on were never used
  // The next four belong to offers.hpp.
  alignas(64) std::atomic<std::uint64_t> collector;  ///< 1 more than a ticket whose writer will collect; 0: none
  std::atomic<std::uint32_t> answers;                ///< futex: changes when offers are answered
  std::atomic<std::uint32_t> awaited;                ///< futex: the number of senders that are about to send again
  std::atomic<std::int64_t> awaited_until;           ///< nanoseconds of the steady clock
  std::atomic<std::uint32_t> sends_in_loops;         ///< a counter: see writer/send_loops.hpp
  std::atomic<std::uint32_t> other_calls;            ///< counts other sends and reads of programs that are not workers
};
static_assert(sizeof(bell_header) <= 4096);

/// One for each transport, from byte 4096 on.
struct bell_slot {
  std::atomic<std::uint32_t> word;  ///< futex: the doorbell
  std::atomic<std::uint32_t> sleeping;
  std::atomic<std::uint32_t> beats;
  std::atomic<std::uint32_t> pid;
  std::atomic<std::uint64_t> nonce;
  std::atomic<std::uint64_t> interest;
  std::atomic<std::uint64_t> rung;
  std::atomic<std::uint64_t> offer;  ///< see offers.cpp
  /// `nonce` plus the time of the last beat. Releases that expect queues to stay forever do not write it.
  std::atomic<std::uint64_t> dated_nonce;
  /// Equals `nonce` while the transport rests (writer/send_loops.hpp), so it ends with this use of the slot.
  std::atomic<std::uint64_t> resting_nonce;
};
static_assert(sizeof(bell_slot) == 64);
static_assert(std::atomic<std::uint64_t>::is_always_lock_free && std::atomic<std::uint32_t>::is_always_lock_free);

inline constexpr std::uint32_t kAllWaiters = UINT32_MAX;  ///< as bits of a futex

/// The order of tickets, which wrap around.
[[nodiscard]] inline bool is_before(std::uint32_t ticket, std::uint32_t other) noexcept {
  return static_cast<std::int32_t>(ticket - other) < 0;
}

/// What a process that waits has seen of the turns.
class turn_watch {
 public:
  /// A turn that takes longer is skipped: its owner has died, was stopped, or is slow.
  static constexpr std::chrono::milliseconds kSkipAfter{50};

  explicit turn_watch(const bell_header& of) : of_(of), serving_(of.serving.load()) {}

  /// Returns the ticket whose turn it is now. The other functions answer for the last look.
  std::uint32_t look() {
    looked_ = clock::now();
    if (const std::uint32_t now = of_.serving.load(); now != serving_) {
      serving_ = now;
      moved_ = looked_;
    }
    return serving_;
  }
  [[nodiscard]] std::uint32_t serving() const noexcept { return serving_; }
  [[nodiscard]] std::chrono::nanoseconds waited() const { return looked_ - began_; }
  [[nodiscard]] std::chrono::nanoseconds until_skip() const { return moved_ + kSkipAfter - looked_; }

 private:
  using clock = std::chrono::steady_clock;

  const bell_header& of_;
  std::uint32_t serving_;
  clock::time_point began_ = clock::now();
  clock::time_point moved_ = began_;
  clock::time_point looked_ = began_;
};

}  // namespace leveret::core::sqlite
