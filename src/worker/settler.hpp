/// Hands settlements to the broker, tries again if that fails, and counts and logs what was settled. Used on the loop
/// only.
#pragma once

#include <cstdint>
#include <functional>
#include <list>
#include <set>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "worker/intake/consumed_queue.hpp"
#include "worker/intake/consumed_queues.hpp"
#include "worker/pending_settlement.hpp"
#include "worker/settle_window.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

/// What a message must have in common with an earlier one, in addition to its id, to count as its copy.
[[nodiscard]] std::size_t same_as(const consumed_queue& queue, const delivery& d);

class settler {
 public:
  struct listener {
    /// Before each try of a delivery's last settlement.
    std::function<void(planned&)> before_last;
    /// The answer to a settlement that is not final. The listener decides whether to try again.
    std::function<void(pending_settlement&&, const settle_outcome&)> on_part;
    /// A delivery's last settlement is stored, or the delivery was lost. `held` of its queue were here.
    std::function<void(pending_settlement&&, bool stored, std::uint32_t held, loop::clock::time_point now)> on_last;
    std::function<void(delivery_token)> on_release;
    /// After the answers of one transaction, or of a release.
    std::function<void()> on_answered;
    /// Before the first try of a settlement with `planned::holds`.
    std::function<void(planned&)> on_holds;
  };
  settler(tracker_context& context, consumed_queues& queues, listener tell)
      : c_(context), queues_(queues), tell_(std::move(tell)), window_(context, [this] { plan_flush(); }) {}

  /// Everything that is settled in one task of the loop shares a transaction. A delivery of a yielded queue is released
  /// instead if none of its jobs has run.
  void settle(pending_settlement&& p);
  /// As `settle`, after a pause.
  void settle_again(pending_settlement&& p);
  /// Returns a delivery to its place in the queue.
  void release(delivery_token token);
  /// Returns a delivery whose jobs have not run, so that this does not look like a crash. `republish`: it may lose its
  /// place. Returns true if it was released.
  bool give_back(consumed_queue& queue, const delivery& d, bool republish = false);
  /// Settles a delivery whose jobs go on in other messages, or are dead, without having run.
  void move_on(consumed_queue& queue, const delivery& d, planned plan);
  /// The delivery is lost, so its settlement is not tried again.
  void on_lost(delivery_token token);
  /// Turns the plan's ended jobs into notices of its settlement.
  void add_notices(planned& plan);
  /// Hands the broker what may go now, after the current task.
  void plan_flush();
  /// Counts and logs a stored settlement.
  void count(const pending_settlement& p);

  [[nodiscard]] bool is_yielded(const consumed_queue& queue) const { return queues_.is_yielded(queue); }
  [[nodiscard]] bool idle() const noexcept { return settling_ == 0 && releasing_ == 0; }
  /// The ids of the messages whose last settlement has no answer yet. Their jobs may have finished without a result.
  [[nodiscard]] std::vector<std::string> storing() const;
  /// Everything that was settled so far.
  [[nodiscard]] const tally& counts() const noexcept { return counts_; }
  [[nodiscard]] loop::clock::time_point last_settled() const noexcept { return last_settled_; }
  /// When the last of this worker's retries is due. 0: it has made none.
  [[nodiscard]] unix_ms last_retry_due() const noexcept { return last_retry_due_; }

 private:
  using batch = std::vector<pending_settlement>;

  /// Moves a settlement to `waiting_`. The returned function takes it out again.
  [[nodiscard]] std::function<pending_settlement()> put_aside(pending_settlement&& p);
  /// Sends large messages to their own queues. Returns a queue that workers cannot find yet, or null.
  const std::string* route_large(settlement& s, const consumed_queue& from) const;
  void enqueue(pending_settlement&& p);
  void flush();
  void on_settled(pending_settlement&& p, const settle_outcome& outcome, loop::clock::time_point now);
  void log_dead(const planned& plan);
  void log_again(const planned& plan);
  void log_unknown(const failed_line& line, bool is_routine);

  tracker_context& c_;
  consumed_queues& queues_;
  const listener tell_;
  batch ready_to_settle_;
  settle_window window_;
  std::list<batch> waiting_;  ///< for the broker's answer, for a queue, or for the next try
  bool flush_posted_ = false;
  std::size_t settling_ = 0;  ///< settlements without an answer
  std::size_t releasing_ = 0;
  std::unordered_set<delivery_token> lost_;  ///< lost while their settlement is waiting
  std::set<std::string> unknown_logged_;     ///< tasks, recently
  tally counts_;
  unix_ms last_retry_due_ = 0;
  loop::clock::time_point last_settled_{};
};

}  // namespace leveret::core
