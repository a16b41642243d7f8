/// What a worker knows of deliveries that it lost while it was alive, with a connection or a lease. Their messages come
/// back, often to the same worker. Used on the loop only.
///
/// Such a return is no crash. If the message is as the worker left it, the new delivery takes the place of the lost
/// one, and its jobs count as having run. Otherwise it waits until none of its jobs runs here any more.
///
/// So does a second message with the same job. A broker that is no database has one if a worker was lost between a
/// retry and its acknowledgement, or if a sender has missed its confirmation.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "worker/intake/consumed_queue.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class lost_deliveries {
 public:
  struct waiting_delivery {
    consumed_queue* queue = nullptr;
    delivery what;
  };
  lost_deliveries(tracker_context& context, held_deliveries& held) : c_(context), held_(held) {}

  /// No more of its lines start.
  void lose(held_delivery& a);
  /// The same, and no later delivery takes its place.
  void give_up(held_delivery& a);
  /// The work of a lost delivery has ended. Its outcomes are kept for a while.
  void on_ended(held_delivery&& a);
  /// The same, if late_successes.hpp keeps its outcome.
  void on_succeeded() noexcept { --running_; }
  /// The next return of this message is not a crash.
  void excuse(const std::string& message_id);
  /// The message is settled, so that its returns begin again at 0.
  void forget(const std::string& message_id);
  /// Takes the returns off `d` that were not crashes.
  void forgive(delivery& d) const;

  /// Lets `d` take the place of a lost delivery, which is held again. Null if there is none.
  [[nodiscard]] held_delivery* resume(const consumed_queue& queue, const delivery& d);
  /// Returns true if `d` must wait for lost jobs that still run, and keeps it.
  bool keep_waiting(consumed_queue& queue, delivery& d);
  /// Names the jobs that were sent together with those of `m`. 0 if they have no copies, or copies cannot be told.
  [[nodiscard]] std::size_t origin_of(const consumed_queue& queue, const message& m) const;
  /// Returns true if a held delivery has an unfinished job of `d`, and keeps `d`. Otherwise `d` must be held from now
  /// on.
  bool keep_behind_copy(consumed_queue& queue, delivery& d, std::size_t origin);
  /// Call it when a delivery is not held any more. Returns true if others may have waited for it.
  bool forget_origin(held_delivery& a);
  /// The delivery is being replaced by a new message, because it may have crashed a worker.
  void begin_move(delivery_token token);
  /// Calls `then` if no other one is left, once the acknowledgement has had time to leave.
  void end_move(delivery_token token, std::function<void()> then);
  /// Returns true if `d` may crash this worker while moves are under way, and keeps it. The broker would return the
  /// deliveries that are not acknowledged yet, and their jobs would exist twice.
  bool keep_behind_moves(consumed_queue& queue, delivery& d);
  /// Logs a message that has come again after its end. Thousands may follow, so these share a line.
  void log_copy(const std::string& message_id);
  /// The deliveries that wait, of this queue or of all.
  [[nodiscard]] std::vector<waiting_delivery> take_waiting(const consumed_queue* queue = nullptr);
  /// Returns true if the delivery was waiting.
  bool drop_waiting(delivery_token token);
  [[nodiscard]] bool idle() const noexcept { return waiting_.empty(); }

 private:
  [[nodiscard]] bool is_as_left(const held_delivery& a, const consumed_queue& queue, const delivery& d) const;
  [[nodiscard]] bool runs_job_of(const held_delivery& a, const message& m) const;

  tracker_context& c_;
  held_deliveries& held_;
  std::size_t running_ = 0;  ///< lost deliveries in `held_`
  held_deliveries ended_;
  std::vector<waiting_delivery> waiting_;
  std::unordered_map<std::size_t, std::uint32_t> origins_;  ///< how many deliveries in `held_` have each
  std::unordered_set<delivery_token> behind_copies_;        ///< those of `waiting_` that count as held in their queues
  std::unordered_set<delivery_token> moving_;
  std::uint64_t copies_ = 0;                               ///< since the last line about one
  std::unordered_map<std::string, std::int32_t> excused_;  ///< returns, by message id
};

}  // namespace leveret::core
