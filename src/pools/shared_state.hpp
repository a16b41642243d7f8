/// The memory that a process pool shares with its children, and the rules for writing to it.
///
/// It is a single region (`os::memory_file`). The worker process and all children map it, at any address, so positions
/// in it are offsets.
///
///   header     written by the worker process before the first child starts; flags later
///   children   one for each child: state and flags
///   writers    one for each thread of each child, and one for each child's attempts without a thread
///   parked     one for each attempt of a child that may continue without a thread
///   rings      one for each writer: a stream of outcomes from the child to the worker process
///   times      one for each writer: how long its attempts take (attempt_times.hpp)
///   crashes    one for each writer: where its thread has crashed (crash_handler.hpp)
///   lanes      the blocks that wait, in order
///   arena      blocks: one for each message in work. Only the worker process allocates and frees them
///   (behind)   the cancelled jobs: not mapped, so that the list can grow (shared_cancellations.hpp)
///
/// Most large bodies have their own memory (shared_bodies), which children only read.
///
/// A *lane* is a queue of blocks in the given order. One lane belongs to the quarantine child, and all other children
/// share the rest: a lane for jobs for which a thread was reserved, which goes first; a lane for messages that continue
/// something, which is checked after every line; and a lane for each queue with work (queue_lanes.hpp), which take
/// turns. A thread moves on to the next lane after each block, or in the middle of one when the header's `turn` has
/// changed. Threads look for blocks starting at the lane's `head`, and take lines one by one from a block's cursor.
///
/// A child may be killed at any instruction, so these rules must always hold:
/// - A line that was taken is either marked as running by its writer (or in a parked slot), or has ended (its bit is
///   set in the writer's bitmap of the block). For a few instructions it is neither. Then its writer has the value
///   `kTaking`, or is dead. The worker process finds such a line because it is missing everywhere else. A line enters
///   its next place before it leaves the previous one.
/// - The outcome of a line is in the ring before its bit is set. So if a bit is set, the outcome can be read. The
///   worker process sets a bit of its own for each outcome that it reads, because the writer may have died in between.
/// - Every bitmap, ring and `running` has a single writer. There are no locks between processes, so a dead child cannot
///   hold one.
/// - A block is freed when all its lines have an outcome, and no writer uses it (`at`). A writer first marks the block
///   as used, and then checks whether it still exists. The worker process first removes the block, and then checks
///   whether it is used.
#pragma once

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "handlers/attempt_times.hpp"
#include "message/queue_names.hpp"
#include "pools/shared_cancellations.hpp"

namespace leveret::core {

inline constexpr std::uint32_t kQuarantineLane = 0;
inline constexpr std::uint32_t kFirstLane = 1;
inline constexpr std::uint32_t kReservedLane = 2;
inline constexpr std::uint32_t kQueueLane = 3;  // the first of them; its bell is for all children
inline constexpr std::uint32_t kLanes = 16'384;
inline constexpr std::uint32_t kPriorities = 3;
inline constexpr std::uint32_t kQueueLanes = (kLanes - kQueueLane) / kPriorities;  // for each priority
[[nodiscard]] constexpr std::uint32_t queue_lane(job_priority priority, std::uint32_t place) noexcept {
  return kQueueLane + static_cast<std::uint32_t>(priority) * kQueueLanes + place;
}
/// The blocks of a lane that have lines to start. Further ones wait in the worker process.
inline constexpr std::uint64_t kLaneEntries = 1024;
inline constexpr std::size_t kRingBytes = 256u << 10;
inline constexpr std::uint64_t kInterruptedIds = 64;
inline constexpr std::uint32_t kNoChild = UINT32_MAX;
/// How long children may clean up after the grace period, and how much of that their handlers get.
inline constexpr std::chrono::milliseconds kCleanupTime{2'000};
inline constexpr std::chrono::milliseconds kHandlersCleanupTime{1'000};
/// Address space, not memory: pages that were never written cost nothing.
inline constexpr std::size_t kArenaBytes = 512u << 20;

inline constexpr unsigned kLineBits = 22;  // a message has at most 2^20 lines

/// Identifies a block: its number in its lane, and the lane. Never 0. It leaves room for a line's number, so a lane's
/// keys repeat after 2^28 blocks. The key of a block that still exists is left out then.
using block_key = std::uint64_t;
[[nodiscard]] constexpr block_key make_key(std::uint32_t lane, std::uint64_t number) noexcept {
  return (number * kLanes + lane) & (UINT64_MAX >> kLineBits);
}
[[nodiscard]] constexpr std::uint32_t lane_of(block_key key) noexcept {
  return static_cast<std::uint32_t>(key % kLanes);
}

/// A line of a block in one word: what a writer runs. 0: nothing.
using packed_line = std::uint64_t;
inline constexpr std::uint32_t kTaking = (1u << kLineBits) - 1;  // in place of the line's number
[[nodiscard]] constexpr packed_line pack(block_key key, std::uint32_t line) noexcept { return key << kLineBits | line; }
[[nodiscard]] constexpr block_key key_of(packed_line packed) noexcept { return packed >> kLineBits; }
[[nodiscard]] constexpr std::uint32_t line_of(packed_line packed) noexcept {
  return static_cast<std::uint32_t>(packed & kTaking);
}

struct shared_lane {
  struct entry {
    std::atomic<block_key> key;  ///< 0: none
    std::atomic<std::uint64_t> block;
  };
  std::atomic<std::uint32_t> bell;              ///< a futex that changes when there may be something to do
  alignas(64) std::atomic<std::uint64_t> tail;  ///< the number of the next block
  alignas(64) std::atomic<std::uint64_t> head;  ///< blocks in front of it have no line to start; a hint
  entry entries[kLaneEntries];
};

struct shared_header {
  std::uint64_t magic;
  std::uint64_t bytes;
  std::uint32_t processes;  ///< including the quarantine child and the extra one
  std::uint32_t threads;    ///< in each child
  std::uint32_t parked;     ///< attempts in each child that may continue without a thread
  std::int32_t parent;      ///< the worker process's id

  // The settings for attempts (run_settings).
  std::int32_t max_retries;
  std::int64_t backoff_base_ms;
  std::int64_t backoff_cap_ms;
  std::int64_t unknown_task_patience_ms;
  std::uint64_t max_jobs_per_child;  ///< 0: no limit
  std::uint32_t quarantine;          ///< the number of that child
  char worker[512];
  char default_task[256];

  std::int32_t bodies;  ///< the descriptor of the memory for large bodies (shared_bodies); -1: none
  std::uint64_t bodies_bytes;

  std::atomic<bool> stopping;           ///< the flag that handlers see
  std::atomic<std::uint32_t> closed;    ///< children end when there is nothing left to start
  std::atomic<std::uint32_t> news;      ///< 1: the worker process was notified, and has not started to look
  std::atomic<std::uint32_t> may_load;  ///< a futex; 1: the first child has been ready, or the pool is closed
  std::atomic<unix_ms> grace_end;       ///< see job_control
  std::atomic<bool> cut_off;            ///< see pool::cut_off; `interrupts` changes afterwards

  // Read whenever lines are taken, so it is separate from what changes often.
  alignas(64) std::atomic<std::uint32_t> queues[kPriorities];  ///< how many lanes of queues are in use
  std::atomic<std::uint32_t> turn;              ///< changes from time to time while blocks of several queues wait
  std::atomic<std::uint32_t> prioritized;       ///< 1: there are queues of high or low priority
  std::atomic<unix_ms> cancellations_known_at;  ///< see job_control

  /// By priority: the place of the lane whose turn began last. Only a hint, so any thread may write it.
  alignas(64) std::atomic<std::uint32_t> last_turn[kPriorities];

  struct job_name {
    std::uint8_t size;
    char text[255];
    std::uint32_t stack_from;  ///< the child that is to send its stack instead, or `kNoChild`

    void set(std::string_view id) noexcept;
  };
  shared_cancellations::index cancelled;
  // The ids of jobs whose handlers should be interrupted if they are running, in a ring. The worker process repeats an
  // id until its job has ended, so none is lost if the ring is full.
  alignas(64) std::atomic<std::uint64_t> interrupted;
  std::atomic<std::uint32_t> interrupts;  ///< a futex that changes when there is another one, or when a child ends
  job_name interrupted_ids[kInterruptedIds];
};

enum class child_state : std::uint32_t { starting, ready, ending };

/// The time in which a child must answer a `shared_backoff`.
inline constexpr std::chrono::seconds kBackoffPatience{5};

/// A question for a task's backoff function (backoff_requests.hpp). Each side writes its words in this order.
struct shared_backoff {
  std::atomic<task_key> task;
  std::atomic<std::uint32_t> failures;
  std::atomic<std::uint64_t> asked;  ///< the question's number; 0: none. The header's `interrupts` changes afterwards

  std::atomic<std::int64_t> delay_ms;  ///< written by the child; negative: the worker's backoff applies
  std::atomic<std::uint64_t> answered;
};

struct alignas(64) shared_child {
  std::atomic<std::uint32_t> state;          ///< child_state; written by the child
  std::atomic<std::uint32_t> retired;        ///< 1: starts no more lines, and ends; written by the worker process
  std::atomic<std::uint32_t> used_up;        ///< 1: the same, since it has taken its last line; written by the child
  std::atomic<std::size_t> refusing_server;  ///< see refusing_server.hpp; written by the child when a line has ended
  shared_backoff backoff;

  [[nodiscard]] bool is_leaving() const noexcept {
    return (retired.load(std::memory_order_relaxed) | used_up.load(std::memory_order_relaxed)) != 0;
  }
};

struct alignas(64) shared_writer {
  std::atomic<block_key> at;           ///< the block that it uses; 0: none
  std::atomic<packed_line> running;    ///< the line that it runs
  std::atomic<std::int64_t> limit;     ///< when its line must have ended, on the steady clock in ns; 0: no limit
  std::atomic<std::uint64_t> started;  ///< the total number of lines

  alignas(64) std::atomic<std::uint64_t> written;  ///< total bytes written to the ring
  alignas(64) std::atomic<std::uint64_t> read;     ///< total bytes read; written by the worker process
  std::atomic<std::uint32_t> space;                ///< a futex that changes when bytes were read
  std::atomic<std::uint32_t> blocked;              ///< the writer waits for that, or is about to
};

/// The worker process reads it only after the child has ended. Stacks begin with the innermost frame, and may be cut.
struct shared_crash {
  std::atomic<std::int32_t> fatal_signal;  ///< one for which the application has no handler; 0: none
  /// The number of a signal among those of its process, until the application's handler has recovered from it; or 0.
  std::atomic<std::uint64_t> unhandled;
  std::atomic<packed_line> line;  ///< what the thread ran
  std::uint32_t native_size;
  std::uint32_t python_size;
  char native[8192];  ///< lines with `OFFSET FILE`
  char python[4096];  ///< as `faulthandler` writes it
};

struct alignas(16) shared_parked {
  std::atomic<packed_line> running;
  std::atomic<std::int64_t> limit;
  std::atomic<bool> has_begun;  ///< see pending_attempt::begin
};

/// For a block whose only line reserves a thread (pool::reserve). The thread changes `wanted` to `held`, and waits
/// until the worker process has stored `released`.
enum class reservation : std::uint32_t { none, wanted, held, released };

/// A message, or some of its lines that run again. It is followed by: the original index of each line if `renumbered`;
/// the offsets of the lines (one more than there are lines); the bitmaps (one for each writer and one for the worker
/// process, each followed by the task of all lines that this writer ran); message id, queue and reply address; and the
/// body with body::kPadding bytes behind it, unless children can read it elsewhere.
struct shared_block {
  static constexpr std::uint64_t kCopied = UINT64_MAX;

  block_key key;
  std::uint64_t bytes;
  std::uint32_t lines;
  std::uint32_t words;  ///< in a bitmap
  std::uint32_t id_size;
  std::uint32_t queue_size;
  std::uint32_t body_size;
  std::uint32_t bitmaps;
  std::int64_t unknown_since;
  std::uint64_t body_at;     ///< in the memory for bodies; kCopied: the body is here
  std::uint32_t reply_size;  ///< 0: the sender wants no results
  std::uint8_t renumbered;
  std::uint8_t wants_results;  ///< see message_view, also for the next two
  std::uint8_t tells_start;
  std::uint8_t starts_once;
  std::int64_t due;
  alignas(64) std::atomic<std::uint32_t> cursor;
  std::atomic<std::uint32_t> complete;  ///< 1: the bits of all lines are set
  std::atomic<std::uint32_t> reserves;  ///< a reservation, and a futex
};

static_assert(std::atomic<std::uint64_t>::is_always_lock_free && std::atomic<std::uint32_t>::is_always_lock_free &&
                  std::atomic<bool>::is_always_lock_free,
              "shared between processes");

/// Access to the parts of a block.
class block_view {
 public:
  block_view() = default;
  explicit block_view(shared_block* block) noexcept : block_(block) {}

  [[nodiscard]] static std::size_t bytes_for(std::uint32_t lines, std::uint32_t bitmaps, std::size_t id,
                                             std::size_t queue, std::size_t reply, std::size_t body,
                                             bool renumbered) noexcept;

  [[nodiscard]] shared_block& head() const noexcept { return *block_; }
  [[nodiscard]] explicit operator bool() const noexcept { return block_ != nullptr; }
  /// The line's index in its message.
  [[nodiscard]] std::uint32_t index(std::uint32_t line) const noexcept {
    return block_->renumbered != 0 ? indexes()[line] : line;
  }
  [[nodiscard]] std::uint32_t* indexes() const noexcept;
  [[nodiscard]] std::uint32_t* offsets() const noexcept;
  /// A writer's bitmap, with `words` words. It is aligned so that two writers never share a cache line.
  [[nodiscard]] std::atomic<std::uint64_t>* bitmap(std::uint32_t writer) const noexcept;
  [[nodiscard]] char* id() const noexcept;
  [[nodiscard]] char* queue() const noexcept;
  [[nodiscard]] char* reply() const noexcept;
  [[nodiscard]] char* body() const noexcept;

  /// The key (registry.hpp) for the task of all lines that a writer ran.
  [[nodiscard]] std::atomic<std::uint64_t>& task(std::uint32_t writer) const noexcept {
    return bitmap(writer)[block_->words];
  }

  void set_ended(std::uint32_t writer, std::uint32_t line) const noexcept { set_bit(bitmap(writer), line); }
  static void set_bit(std::atomic<std::uint64_t>* bitmap, std::uint32_t line) noexcept {
    std::atomic<std::uint64_t>& word = bitmap[line / 64];
    word.store(word.load(std::memory_order_relaxed) | std::uint64_t{1} << line % 64, std::memory_order_release);
  }
  [[nodiscard]] bool has_ended(std::uint32_t line) const noexcept;
  /// Whether all lines have ended, as far as this process can see.
  [[nodiscard]] bool all_ended() const noexcept;

 private:
  /// The space for `words` and the task.
  [[nodiscard]] static constexpr std::size_t stride_of(std::uint32_t words) noexcept {
    return (std::size_t{words} + 8u) / 8u * 8u;
  }
  [[nodiscard]] std::size_t bitmap_stride() const noexcept { return stride_of(block_->words); }
  [[nodiscard]] char* at(std::size_t offset) const noexcept { return reinterpret_cast<char*>(block_) + offset; }
  [[nodiscard]] std::size_t offsets_at() const noexcept;
  [[nodiscard]] std::size_t bitmaps_at() const noexcept;
  [[nodiscard]] std::size_t id_at() const noexcept;

  shared_block* block_ = nullptr;
};

/// The mapped region.
class shared_state {
 public:
  struct shape {
    std::uint32_t processes = 2;  ///< including the quarantine child
    std::uint32_t threads = 1;
    std::uint32_t parked = 0;
  };
  /// Creates the region. Throws std::runtime_error.
  explicit shared_state(shape s);
  /// Maps the region of another process. Throws std::runtime_error if it is not one, or has another version.
  explicit shared_state(int memory);
  ~shared_state();
  shared_state(const shared_state&) = delete;
  shared_state& operator=(const shared_state&) = delete;

  [[nodiscard]] int memory() const noexcept { return memory_; }
  [[nodiscard]] shared_header& header() const noexcept { return *reinterpret_cast<shared_header*>(base_); }
  [[nodiscard]] std::uint32_t writers_per_child() const noexcept { return header().threads + 1; }
  [[nodiscard]] std::uint32_t writers() const noexcept { return header().processes * writers_per_child(); }
  [[nodiscard]] std::uint32_t first_writer(std::uint32_t child) const noexcept { return child * writers_per_child(); }
  [[nodiscard]] shared_child& child(std::uint32_t i) const noexcept;
  [[nodiscard]] shared_writer& writer(std::uint32_t i) const noexcept;
  [[nodiscard]] shared_parked& parked(std::uint32_t child, std::uint32_t i) const noexcept;
  [[nodiscard]] char* ring(std::uint32_t writer) const noexcept;
  [[nodiscard]] times_table& times(std::uint32_t writer) const noexcept;
  [[nodiscard]] shared_crash& crash(std::uint32_t writer) const noexcept;
  [[nodiscard]] shared_lane& lane(std::uint32_t i) const noexcept {
    return reinterpret_cast<shared_lane*>(base_ + lanes_at_)[i];
  }
  [[nodiscard]] std::uint64_t arena() const noexcept { return arena_at_; }
  [[nodiscard]] block_view block(std::uint64_t offset) const noexcept {
    return block_view(reinterpret_cast<shared_block*>(base_ + offset));
  }
  [[nodiscard]] shared_cancellations cancelled() const noexcept { return {header().cancelled, memory_, bytes_}; }
  /// Asks the child that runs a job to interrupt its handler. With `stack_from`, asks that child for the handler's
  /// stack instead. Called by the worker process.
  void interrupt(std::string_view job_id, std::uint32_t stack_from = kNoChild) const noexcept;
  /// Returns whole pages to the system. They read as zeros afterwards.
  void discard(std::uint64_t offset, std::uint64_t bytes) const noexcept;

 private:
  void lay_out(shape s) noexcept;

  int memory_ = -1;
  char* base_ = nullptr;
  std::size_t bytes_ = 0;
  std::uint64_t processes_at_ = 0;
  std::uint64_t writers_at_ = 0;
  std::uint64_t parked_at_ = 0;
  std::uint64_t rings_at_ = 0;
  std::uint64_t times_at_ = 0;
  std::uint64_t crashes_at_ = 0;
  std::uint64_t lanes_at_ = 0;
  std::uint64_t arena_at_ = 0;
};

}  // namespace leveret::core
