/// The sidecar `<file>-bell`: a mapped file. The processes of a database use it to take turns at writing, to wake each
/// other, and to see which processes are alive. Correctness does not depend on it: SQLite's own lock decides about
/// writes, and the fencing token about deliveries. If the file is lost, it is created again.
/// bell_layout.hpp has its content.
///
/// - **Turns.** SQLite's lock can starve writers, so a writer takes a ticket and waits until `serving` reaches it. If a
///   turn takes longer than 50 ms, the next writer skips it: its owner has died, was stopped, or is slow.
/// - **Doorbell.** After a commit, `ring(mask)` marks and wakes every slot with an `interest` in the mask.
/// - **Liveness.** A transport with deliveries has a slot: a write lock on the byte kLockBase + slot of the sidecar.
///   The kernel releases it within a millisecond after the process ends, and all containers can see it. The lock
///   belongs to an open file (`lock_bytes`) that the transports of a process share (the registry in bell.cpp). `beats`
///   grows at every renewal, and shows whether a living process is stopped.
#pragma once

#include <sys/types.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>

namespace leveret::core::sqlite {

/// The part of a transport's slot that the database stores, so that other transports can check whether it is alive.
struct seat_identity {
  std::int64_t bell = 0;  ///< the id of the sidecar
  std::int64_t slot = 0;
  std::int64_t nonce = 0;  ///< unique for each use of the slot

  friend bool operator==(const seat_identity& a, const seat_identity& b) noexcept {
    return a.bell == b.bell && a.slot == b.slot && a.nonce == b.nonce;
  }
};

enum class life {
  alive,  ///< its process has the lock; `beats` shows whether it runs
  dead,
  unknown  ///< it used another sidecar, so only time can show it
};

/// Interests in a queue or a reply address, as bits. Several interests may share a bit, so a ring is only a hint.
[[nodiscard]] std::uint64_t queue_interest(std::int64_t queue) noexcept;
[[nodiscard]] std::uint64_t reply_interest(const std::string& reply) noexcept;
inline constexpr std::uint64_t kAllInterests = UINT64_MAX;
inline constexpr std::uint64_t kQueueInterests = UINT32_MAX;

/// Which transports a ring reaches. writer/send_loops.hpp explains rests.
enum class ring_for { all, resting, not_resting };

/// Opens the file `database` + `suffix`, or creates it with the owner, group and mode of the database, as SQLite does
/// for the log. So everyone who can use the database can use that file, even if root opened it first. Returns -1 if the
/// file was just created or removed; then try again. Throws storage_failed.
[[nodiscard]] int open_sidecar(const std::string& database, std::string_view suffix);

struct sidecar;
struct bell_header;
struct bell_slot;
class turn_watch;

/// A transport's slot in the sidecar. Only the transport's thread may call its functions, except for `ring_self`.
class seat {
 public:
  static constexpr std::uint32_t kSlots = 1024;

  /// Maps the sidecar of the database at `database`, and creates it if necessary. Takes a slot. Throws storage_failed.
  explicit seat(const std::string& database);
  ~seat();
  seat(const seat&) = delete;
  seat& operator=(const seat&) = delete;

  [[nodiscard]] seat_identity identity() const;
  /// Releases the slot. Afterwards only `ring_self` and the destructor may follow. Returns true if no other process has
  /// a slot.
  [[nodiscard]] bool retire();

  // Doorbell.
  /// Read this before looking for work, and pass it to `wait` if there was none.
  [[nodiscard]] std::uint32_t word() const;
  /// The interests for which other transports have rung since the last call.
  [[nodiscard]] std::uint64_t take_rung();
  void set_interest(std::uint64_t mask);
  /// Sleeps until another transport rings, `ring_self` is called, or the time has passed. Returns immediately if the
  /// word has changed since `seen`.
  void wait(std::uint32_t seen, std::chrono::nanoseconds time);
  /// As `wait`, but without sleeping, for a time so short that falling asleep and waking would take longer. Returns
  /// false if the time has passed.
  [[nodiscard]] bool linger(std::uint32_t seen, std::chrono::nanoseconds time) const;
  /// Any thread.
  void ring_self();
  /// Rings all other transports with an interest in `mask`.
  void ring(std::uint64_t mask, ring_for whom = ring_for::all);
  void set_resting(bool rests);
  /// Whether a transport that consumes nothing has this interest in a reply address.
  [[nodiscard]] bool is_watched(std::uint64_t reply) const;

  // Turns.
  /// Waits for this writer's turn, for about `patience` at most.
  void take_turn(std::chrono::milliseconds patience);
  /// The two halves of `take_turn`. The time that `watch` has waited before counts too.
  std::uint32_t take_ticket();
  void wait_for_turn(turn_watch& watch, std::chrono::milliseconds patience);
  /// Ends the turn, so that the next writer can go on. Does nothing without a turn.
  void end_turn();
  /// Call this while holding SQLite's write lock.
  void note_writer();
  /// The last process that got the write lock. 0: unknown.
  [[nodiscard]] std::uint32_t last_writer() const;

  // For offers.hpp. Valid until `rebind`.
  [[nodiscard]] bell_header& header() const;
  [[nodiscard]] bell_slot& slot_at(std::uint32_t index) const;
  [[nodiscard]] std::uint32_t slots_in_use() const;
  [[nodiscard]] std::uint32_t index() const noexcept { return index_; }

  // Liveness.
  void beat();
  /// Whether all transports of the file have had a beat in the last minute, and none is of a release that expects
  /// queues to stay forever.
  [[nodiscard]] bool all_expect_removed_queues() const;
  [[nodiscard]] life judge(const seat_identity& other, std::uint32_t& beats) const;

  /// Whether the sidecar's file was removed or replaced. `rebind` then takes a slot in the new file, which it creates
  /// if necessary. It returns false if that fails.
  [[nodiscard]] bool lost() const;
  [[nodiscard]] bool rebind() noexcept;

 private:
  void sit(sidecar* at);
  static void stand_up(sidecar* at, std::uint32_t index);
  void leave();

  std::string path_;
  sidecar* at_ = nullptr;  // shared by all transports of the process; the registry counts the users
  std::atomic<bell_slot*> slot_{nullptr};
  std::uint32_t index_ = 0;
  std::uint64_t nonce_ = 0;
  bool retired_ = false;
  std::uint32_t ticket_ = 0;
  bool has_ticket_ = false;
  sidecar* ticket_of_ = nullptr;  // the sidecar of the current ticket
  struct old_seat;
  old_seat* old_ = nullptr;  // slots in replaced sidecars, which `ring_self` may still be using
};

/// The process that has SQLite's write lock on `database`, for error messages: "process 4711 (python3, stopped)". Empty
/// if unknown. /proc/locks names only other programs. If it has no entry, `last_writer` is named, unless that is this
/// process.
[[nodiscard]] std::string describe_lock_holder(const std::string& database, std::uint32_t last_writer);

}  // namespace leveret::core::sqlite
