/// Follows each delivery from its arrival to its settlement, on the loop. It has no thread of its own and never blocks.
/// The loop, transport, pool and random source are injected. Each of its other members decides one further matter.
///
/// A delivery's way: on_delivery -> admit -> run -> a work in the pool -> on_ended -> settle -> on_settled.
#pragma once

#include <atomic>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "settling/redelivery.hpp"
#include "worker/intake/burst_end.hpp"
#include "worker/intake/consumed_queues.hpp"
#include "worker/intake/paused_cancellations.hpp"
#include "worker/intake/pulls.hpp"
#include "worker/intake/sharing.hpp"
#include "worker/limits/limited_jobs.hpp"
#include "worker/recovery/checkpoints.hpp"
#include "worker/recovery/late_successes.hpp"
#include "worker/recovery/lost_deliveries.hpp"
#include "worker/recovery/quarantine.hpp"
#include "worker/recovery/recent_ids.hpp"
#include "worker/recovery/repeated_requests.hpp"
#include "worker/recovery/returned_deliveries.hpp"
#include "worker/reporting/worker_report.hpp"
#include "worker/settler.hpp"
#include "worker/starting/job_starts.hpp"
#include "worker/starting/once_tasks.hpp"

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
  void set_paused(std::set<std::string> queues) {
    if (queues_.set_paused(std::move(queues))) paused_cancellations_.hear_of_pause();
  }
  void set_yielded(const std::set<std::string>& queues) { queues_.set_yielded(queues); }
  /// These queues exist for jobs of high or low priority, or with permits. Consumes those that belong to this worker's
  /// queues.
  void find_priorities(std::set<std::string> queues) { queues_.find_priorities(std::move(queues)); }
  /// As consumed_queues::set_former.
  void set_former(const std::set<std::string>& queues) { queues_.set_former(queues); }
  [[nodiscard]] batch_collector& batches() noexcept { return batches_; }
  /// Some worker holds a rate.
  void hear_of_hold(const rate_hold& hold) { limited_.hear_of_hold(hold); }
  void hear_of_cancellation(const cancelled_job& job) { paused_cancellations_.hear_of(job); }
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
  /// The jobs in its messages, by queue.
  [[nodiscard]] std::vector<held_jobs> held();
  [[nodiscard]] std::vector<std::string> pulled_queues() const { return pulls_.queues(); }
  /// See `settler::storing`.
  [[nodiscard]] std::vector<std::string> storing() const { return settler_.storing(); }
  /// How many notes it has on permits. None while it has no delivery.
  [[nodiscard]] std::size_t gate_notes() const noexcept { return limited_.notes(); }
  /// Whether every queue is subscribed. The transport reports lost connections.
  [[nodiscard]] bool consuming() const { return queues_.consuming(); }

 private:
  void on_delivery(consumed_queue& queue, delivery&& d);
  void drop_copy(consumed_queue& queue, const delivery& d, std::vector<result_chunk> replies);
  /// Decides whether a valid delivery runs, waits, or goes elsewhere.
  void admit(consumed_queue& queue, delivery&& d, bool forgiven = false);
  void admit_waiting();
  /// For a delivery that may have crashed workers.
  void set_aside(consumed_queue& queue, const delivery& d, redelivery_action action);
  void run(consumed_queue& queue, delivery&& d);

  void on_ended(const std::shared_ptr<work>& w);
  [[nodiscard]] bool has_cancelled(const work& w);
  void settle(held_delivery& a);
  void on_settled(pending_settlement&& p, bool stored, std::uint32_t held, loop::clock::time_point now);
  /// Asks from time to time which tasks other workers know.
  void ask_for_tasks();

  void on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens);
  void on_paused(consumed_queue& queue);
  void give_back_unstarted(held_delivery& a, bool republish);
  /// For a work that has ended without a job to settle.
  void give_back_whole(const held_delivery& a);
  void give_back(consumed_queue& queue, const delivery& d, bool republish);

  /// Lets everything go on that waits for the worker to have less to do.
  void look_for_ends();
  void check_drained();
  [[nodiscard]] bool idle() const noexcept {
    return held_.empty() && settler_.idle() && limited_.idle() && returned_.idle() && quarantine_.idle() &&
           lost_.idle() && repeated_.idle() && late_.idle() && pulls_.idle();
  }

  tracker_context c_;
  std::atomic<bool>& stopping_flag_;
  held_deliveries held_;
  consumed_queues queues_;
  pulls pulls_{c_, queues_, [this] { look_for_ends(); }};
  sharing sharing_;
  settler settler_;
  limited_jobs limited_;
  returned_deliveries returned_;
  repeated_requests repeated_;
  checkpoints checkpoints_;
  job_starts starts_;
  once_tasks once_{c_};
  batch_collector batches_;
  lost_deliveries lost_;
  late_successes late_{c_, settler_, [this] { look_for_ends(); }};
  quarantine quarantine_;
  burst_end burst_;
  paused_cancellations paused_cancellations_{c_, queues_};
  line_reader reader_;
  recent_ids settled_ids_;
  bool tasks_asked_ = false;  ///< recently
  std::function<void()> drained_;
  std::optional<loop::clock::time_point> first_delivery_;
};

}  // namespace leveret::core
