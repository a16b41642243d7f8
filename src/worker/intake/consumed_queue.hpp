/// A queue that a worker consumes, and the deliveries that the worker holds. Used on the loop only.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "message/queue_names.hpp"
#include "pools/work.hpp"
#include "settling/settling.hpp"
#include "transports/transport.hpp"
#include "worker/intake/start_window.hpp"

namespace leveret::core {

struct consumed_queue {
  std::string name;
  bool suspects = false;
  bool large = false;
  bool isolate = false;  ///< has a suspects queue
  bool ordered = false;  ///< one message at a time, and its lines one after another (ordered.hpp)
  job_priority priority = job_priority::normal;
  /// For a queue that is spread over shards (shards.hpp): their number, including the queue itself; and for the other
  /// shards, the queue to which they belong. The queues for its priorities belong to it too, and are not counted.
  std::uint32_t shards = 1;
  consumed_queue* shard_of = nullptr;
  std::uint32_t family = 1;  ///< the number of queues that belong to this one, and itself
  bool rivals = false;       ///< another queue has a different priority, so that threads choose between their jobs
  bool looking = false;      ///< searches for its shards, or did so recently
  bool heard = false;        ///< a message has reported more of them since
  std::uint32_t most = 1;    ///< see window
  std::uint32_t held = 0;    ///< messages that run, wait for a thread or are being settled
  std::uint32_t peak = 0;    ///< the highest number of them since the last check of the threads
  bool throttled = false;    ///< takes no more messages, because all threads are busy with slow jobs
  bool parks = false;        ///< its last message was parked, which needs no thread
  bool start_once = false;   ///< a job that may start only once has come
  bool pulled = false;       ///< see `window::starts_once`
  bool only_pushes = false;  ///< the broker has refused that
  bool offering = false;     ///< is asking whether other workers have room
  loop::clock::time_point offered{};
  loop::clock::time_point next_offer{};
  loop::clock::time_point turn_until{};  ///< a message that comes before this time is here for the queue's turn
  std::uint32_t collects = 0;            ///< the least window, which calls of batch tasks need to be full; 0: none
  loop::clock::time_point collected{};   ///< when the last job of a batch task came
  loop::clock::time_point needed_all{};  ///< when one last needed about as many messages as `collects`
  bool on_demand = false;            ///< its jobs are slow and it has other workers, so no message is taken in advance
  std::uint32_t starved_checks = 0;  ///< checks in a row at which a thread was free although the window was full
  loop::clock::time_point prefetch_until{};  ///< it does not become `on_demand` before this time
  subscription_id subscription = 0;
  start_window size{1};
  loop::clock::time_point last_settled{};
  std::uint32_t together = 0;  ///< its messages in the settlements that are being answered
  /// Returned messages in a row from a queue that does not count returns.
  std::uint64_t uncounted = 0;

  /// Whether more have come than a crashed worker returns. After its own crash, RabbitMQ marks all messages of a
  /// classic queue as returned. If one of them does crash this worker, it is among the first that the next worker gets.
  [[nodiscard]] bool all_seem_returned(std::uint32_t prefetch) const noexcept { return uncounted > prefetch; }
  /// The queue to which it belongs, or itself.
  [[nodiscard]] const consumed_queue& head() const noexcept { return shard_of == nullptr ? *this : *shard_of; }
  /// One name for a queue and all its shards, priorities and suspects.
  [[nodiscard]] std::string base_name() const { return base_queue(head().name); }
  [[nodiscard]] bool may_have_shards() const noexcept { return !suspects && !ordered && shard_of == nullptr; }
  /// The number of queues that share what is taken in advance.
  [[nodiscard]] std::uint32_t window_shares() const noexcept {
    return priority == job_priority::normal ? head().shards : 1;
  }
  /// Whether jobs of `other` wait for those of this queue.
  [[nodiscard]] bool goes_before(const consumed_queue& other) const noexcept {
    if (priority >= other.priority || other.ordered || other.suspects) return false;
    // Workers with one queue of a family have all of them, but may not have this worker's other queues.
    const bool first = priority == job_priority::high && shard_of == nullptr;
    return first || &other == &head() || other.shard_of == &head();
  }
};

/// Whether the broker still counts a delivery as this worker's. Only lost_deliveries changes it.
enum class hold_state : std::uint8_t {
  held,
  lost,      ///< its message may come back, and take its place
  given_up,  ///< its outcomes are dropped, whatever comes back
};

/// Where the jobs of a delivery go that have not started. Only the tracker changes it.
enum class unstarted_jobs : std::uint8_t {
  stay,
  wait_for_turn,  ///< no other worker had room, so they wait here for their queue's turn
  released,       ///< to other workers
  republished,    ///< the same, but in a new message also if none has started
};

/// The state of a delivery's last checkpoint. Only checkpoints changes it.
enum class checkpoint_state : std::uint8_t {
  stored,      ///< or there was none
  unanswered,  ///< the end waits for the answer, because it could otherwise fence the checkpoint
  doubtful,    ///< it may not be stored, so the message is returned when it has ended
};

/// A delivery whose jobs run, or wait for a thread.
struct held_delivery {
  std::shared_ptr<work> running;
  consumed_queue* queue = nullptr;
  loop::clock::time_point since;
  std::size_t origin = 0;                  ///< see `lost_deliveries::origin_of`
  bool collected = false;                  ///< its jobs share calls of batch tasks
  std::chrono::milliseconds batch_wait{};  ///< the longest `wait` of these tasks
  bool has_waited = false;                 ///< they return to their queue after that wait: see `mark_as_waited`

  hold_state hold = hold_state::held;
  unstarted_jobs unstarted = unstarted_jobs::stay;
  checkpoint_state checkpoint = checkpoint_state::stored;
  bool marked = false;  ///< job_starts may have marked its only job as begun
  bool ended = false;   ///< the tracker has seen the end of its work, which waits for a checkpoint or a return
  std::vector<job_steps> steps;

  // For checkpoints.hpp:
  loop::clock::time_point checkpoint_due{};  ///< zero until it has been seen running
  std::optional<bool> has_stable_ids;        ///< its lines can leave the message without changing the ids of others
  std::vector<std::uint32_t> kept;           ///< the lines that are left after the last checkpoint; empty: all
  std::optional<ended_lines> last_ends;      ///< taken for a checkpoint that would have left no line
  std::set<std::uint32_t> reported;          ///< the lines that a report has called running; see record_left
  std::set<std::string> recorded;            ///< see record_ends

  [[nodiscard]] bool is_lost() const noexcept { return hold != hold_state::held; }
  [[nodiscard]] bool is_shared() const noexcept {
    return unstarted == unstarted_jobs::released || unstarted == unstarted_jobs::republished;
  }
  [[nodiscard]] bool starts_jobs() const noexcept { return !is_lost() && !is_shared(); }
};
using held_deliveries = std::unordered_map<delivery_token, held_delivery>;

}  // namespace leveret::core
