/// Follows each delivery from its arrival to its settlement, on the loop. It has no thread of its own and never blocks.
/// The loop, transport, pool and random source are injected. Its parts decide the rest: which queues are consumed
/// (consumed_queues), how much is taken in advance (sharing), which jobs wait for permits (limited_jobs), how
/// settlements are stored (settler), and when a burst is over (burst_end).
///
/// A delivery's way: on_delivery -> a work in the pool -> on_ended -> one settlement -> settled. If a delivery is lost
/// on the way (connection, lease), no more of its lines start, and their outcomes are dropped, because another worker
/// now has it.
#pragma once

#include <atomic>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "worker/burst_end.hpp"
#include "worker/claimed_work.hpp"
#include "worker/consumed_queues.hpp"
#include "worker/limited_jobs.hpp"
#include "worker/recent_ids.hpp"
#include "worker/settler.hpp"
#include "worker/sharing.hpp"
#include "worker/worker_report.hpp"

namespace leveret::core {

class tracker {
 public:
  /// `stopping` is the flag that handlers see. stop() sets it.
  tracker(transport& t, loop& l, pool& p, tracker_settings settings, random_source random, log_sink& log,
          std::atomic<bool>& stopping);

  /// Declares the queues and subscribes. Calls `ready` once, with the first failure or none.
  void start(std::function<void(maybe_failure)> ready);
  /// Stops starting jobs. Running jobs may finish, and the others return to the queue, which does not count as an
  /// attempt. Calls `drained` when all of this is done.
  void stop(std::function<void()> drained);
  /// The grace period is over: running lines return to the queue too. The outcomes of their handlers are dropped.
  void abandon();
  /// Takes nothing from these queues, and returns what has not started, until a call does not name them any more.
  void set_paused(std::set<std::string> queues) { queues_.set_paused(std::move(queues)); }
  /// These queues exist for jobs of high or low priority, or with permits. Consumes those that belong to this worker's
  /// queues.
  void find_priorities(std::set<std::string> queues) { queues_.find_priorities(std::move(queues)); }
  /// As job_control::has_steps. Call it before the job's work ends.
  void note_steps(const std::string& message_id, job_steps steps);
  /// Called on the loop when a burst's queues are empty and nothing runs. Then call stop().
  void when_empty(std::function<void()> then) { burst_.when_empty(std::move(then)); }
  /// Called before a burst ends. It checks for new queues, and then calls its argument.
  void before_empty(std::function<void(std::function<void()>)> look) { burst_.before_empty(std::move(look)); }

  /// Everything that was settled so far.
  [[nodiscard]] const tally& counts() const noexcept { return settler_.counts(); }
  /// When the first delivery came, and when the last settlement was stored.
  [[nodiscard]] loop::clock::time_point first_delivery() const noexcept {
    return first_delivery_.value_or(loop::clock::time_point());
  }
  [[nodiscard]] loop::clock::time_point last_settled() const noexcept { return settler_.last_settled(); }
  /// The running jobs, at most `most`, starting with those of the oldest deliveries.
  [[nodiscard]] std::vector<running_job> running(std::size_t most);
  /// How many notes it has on permits and steps. None while it has no delivery.
  [[nodiscard]] std::size_t gate_notes() const noexcept { return limited_.notes() + steps_.size(); }
  /// Whether every queue is subscribed. The transport reports lost connections.
  [[nodiscard]] bool consuming() const { return queues_.consuming(); }

 private:
  void on_delivery(consumed_queue& queue, delivery&& d);
  [[nodiscard]] bool runs_of(const consumed_queue& queue) const;
  void run_behind(consumed_queue& queue);
  void run(consumed_queue& queue, delivery&& d);
  [[nodiscard]] std::shared_ptr<work> start(consumed_queue& queue, delivery&& d);
  void release_key(delivery_token token, const claimed_key& key, const std::function<void(key_answer)>& then);
  /// For a job that no fault may start twice.
  void note_begin(settlement& s);
  void note_begin(delivery_token token, const std::function<void(key_answer)>& then);
  void on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens);
  void forgive(delivery& d) const;
  void on_ended(const std::shared_ptr<work>& w);
  /// Adds what the delivery's earlier settlements failed to store, and the records of its jobs.
  void complete(settlement& s, held_delivery& a, const work& w);
  /// Asks from time to time which tasks other workers know.
  void ask_for_tasks();
  void on_part(pending_settlement&& p, const settle_outcome& outcome);
  void on_last(const pending_settlement& p, bool stored, std::uint32_t held, loop::clock::time_point now);
  void tick_results();
  void give_back_unstarted(delivery_token token, bool republish);
  void split(delivery_token token);
  /// How many jobs this worker starts in the time that a job may wait, based on this delivery.
  [[nodiscard]] std::uint32_t jobs_per_part(const held_delivery& a) const;
  void on_paused(consumed_queue& queue);
  void check_drained();
  [[nodiscard]] bool idle() const noexcept { return held_.empty() && settler_.idle() && limited_.idle(); }

  tracker_context c_;
  std::atomic<bool>& stopping_flag_;
  held_deliveries held_;
  consumed_queues queues_;
  sharing sharing_;
  settler settler_;
  limited_jobs limited_;
  burst_end burst_;
  line_reader reader_;
  recent_ids settled_ids_;
  /// How often each message was lost while it was running here, by id. These losses are not crashes, because this
  /// worker is alive.
  std::unordered_map<std::string, std::int32_t> survived_;
  std::unordered_map<std::string, std::vector<job_steps>> steps_;  ///< by message id
  bool results_timer_ = false;
  bool keys_stay_logged_ = false;
  bool tasks_asked_ = false;  ///< recently
  std::function<void()> drained_;
  std::optional<loop::clock::time_point> first_delivery_;
};

}  // namespace leveret::core
