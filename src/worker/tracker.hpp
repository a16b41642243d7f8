/// The worker's decisions, all made on the loop: which deliveries run, when they are settled, what returns to the
/// queue, and when to stop. It has no thread of its own and never blocks. The loop, transport, pool and random source
/// are injected.
///
/// A delivery's way: on_delivery -> a work in the pool -> on_ended -> one settlement -> settled. If a delivery is lost
/// on the way (connection, lease), no more of its lines start, and their outcomes are dropped, because another worker
/// now has it.
#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <deque>
#include <functional>
#include <memory>
#include <set>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "handlers/call_frame.hpp"
#include "message/queue_names.hpp"
#include "pools/pool.hpp"
#include "transports/transport.hpp"
#include "worker/claimed_work.hpp"
#include "worker/limits.hpp"
#include "worker/recent_ids.hpp"
#include "worker/redelivery.hpp"
#include "worker/settling.hpp"
#include "worker/start_window.hpp"
#include "worker/worker_report.hpp"

namespace leveret::core {

struct tracker_settings {
  std::vector<std::string> queues;
  std::vector<std::string> first;       ///< those whose jobs start before all others
  std::vector<std::string> start_once;  ///< those of tasks whose jobs no fault may start twice
  window most;                          ///< messages and bytes at a time, for each queue
  settling_settings settling;
  std::string worker;               ///< its name in records
  const registry* tasks = nullptr;  ///< for their limits; null: none has any
  /// A rate's permit rests so much longer, because stores round their time down to milliseconds.
  std::chrono::milliseconds longer_rest{1};
  std::int32_t max_crashes = 3;
  bool burst = false;
  std::chrono::milliseconds result_flush{50};
  /// How long a job may wait here for a thread while another worker may have a free one. The second value is for a
  /// remote broker.
  std::chrono::milliseconds patience{25};
  std::chrono::milliseconds remote_patience{200};
  /// If the broker has a delivery timeout, no message waits here longer than this.
  std::chrono::milliseconds most_waiting{10'000};
  std::chrono::milliseconds burst_check{50};
  std::chrono::milliseconds remote_burst_check{250};
  std::chrono::milliseconds settle_retry{1'000};
  std::chrono::milliseconds look_again{1'000};  ///< for shards, after a message has reported more of them
  std::chrono::milliseconds ask_again{1'000};   ///< for the tasks of other workers
  std::chrono::milliseconds unsubscribe_patience{2'000};
  std::size_t deduplication = 4'096;  ///< the ids of this many settled messages are remembered
  std::chrono::minutes forgiven{5};  ///< a later loss counts as a crash, because the broker may have taken the job back
};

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
  /// Takes nothing from these queues, and returns what has not started, until a call does not name them any more
  /// (pauses.cpp).
  void set_paused(std::set<std::string> queues);
  /// These queues exist for jobs of high or low priority, or with permits. Consumes those that belong to this worker's
  /// queues.
  void find_priorities(std::set<std::string> queues);
  /// As job_control::has_steps. Call it before the job's work ends.
  void note_steps(const std::string& message_id, job_steps steps);
  /// Called on the loop when a burst's queues are empty and nothing runs. Then call stop().
  void when_empty(std::function<void()> then) { when_empty_ = std::move(then); }
  /// Called before a burst ends. It checks for new queues, and then calls its argument.
  void before_empty(std::function<void(std::function<void()>)> look) { look_last_ = std::move(look); }

  /// Everything that was settled so far.
  [[nodiscard]] const tally& counts() const noexcept { return counts_; }
  /// When the first delivery came, and when the last settlement was stored.
  [[nodiscard]] loop::clock::time_point first_delivery() const noexcept { return first_delivery_; }
  [[nodiscard]] loop::clock::time_point last_settled() const noexcept { return last_settled_; }
  /// The running jobs, at most `most`, starting with those of the oldest deliveries.
  [[nodiscard]] std::vector<running_job> running(std::size_t most);
  /// How many notes it has on permits and steps. None while it has no delivery.
  [[nodiscard]] std::size_t gate_notes() const noexcept {
    return permits_.size() + unreported_.size() + steps_.size() + to_park_.size() + parking_;
  }
  /// Whether every queue is subscribed. The transport reports lost connections.
  [[nodiscard]] bool consuming() const noexcept {
    return !stopping_ && !queues_.empty() && std::all_of(queues_.begin(), queues_.end(), [this](const auto& queue) {
      return queue->subscription != 0 || is_paused(*queue);
    });
  }

 private:
  struct consumed_queue {
    std::string name;
    bool suspects = false;
    bool isolate = false;  ///< has a suspects queue
    bool ordered = false;  ///< one message at a time, and its lines one after another (ordered.hpp)
    job_priority priority = job_priority::normal;
    /// For a queue that is spread over shards (shards.hpp): their number, including the queue itself; and for the other
    /// shards, the queue to which they belong. The queues for its priorities belong to it too, and are not counted.
    std::uint32_t shards = 1;
    consumed_queue* shard_of = nullptr;
    std::uint32_t family = 1;  ///< the number of queues that belong to this one, and itself
    bool rivals = false;       ///< see has_rivals
    bool looking = false;      ///< searches for its shards, or did so recently
    bool heard = false;        ///< a message has reported more of them since
    std::uint32_t most = 1;    ///< see window
    std::uint32_t held = 0;    ///< messages that run, wait for a thread or are being settled
    std::uint32_t peak = 0;    ///< the highest number of them since the last check of the threads
    bool throttled = false;    ///< takes no more messages, because all threads are busy with slow jobs
    bool parks = false;        ///< its last message was parked, which needs no thread
    bool start_once = false;   ///< a job that may start only once has come
    bool offering = false;     ///< is asking whether other workers have room
    loop::clock::time_point offered{};
    loop::clock::time_point turn_until{};  ///< a message that comes before this time is here for the queue's turn
    /// For an ordered queue: messages that came while lines of a lost delivery are still running here.
    std::deque<delivery> behind;
    subscription_id subscription = 0;
    start_window size{1};
    loop::clock::time_point last_settled{};
    std::uint32_t together = 0;  ///< its messages in the settlements that are being answered
  };
  struct active {
    std::shared_ptr<work> running;
    consumed_queue* queue = nullptr;
    loop::clock::time_point since;
    bool lost = false;
    bool shared = false;     ///< the jobs that had not started go to other workers
    bool for_turn = false;   ///< no other worker had room for it, so it waits here for its queue's turn
    bool republish = false;  ///< published again instead, if none of its jobs had started
    /// Unanswered settlements: the end waits for them, because it could otherwise fence them.
    std::uint32_t flushing = 0;
    bool doubtful = false;  ///< it is unknown whether the message was replaced, so it is returned when it has ended
    bool ended = false;
    std::vector<result_chunk> unstored;  ///< from a flush that failed
    std::set<std::string> recorded;      ///< see record_ends
  };
  struct pending {
    planned plan;
    consumed_queue* queue = nullptr;
    std::string message_id;
    std::size_t same = 0;     ///< see same_as()
    std::uint32_t lines = 0;  ///< 0: did not run here, and says nothing about the speed
    loop::clock::time_point since{};
    bool last = true;       ///< the delivery ends with it
    std::size_t parks = 0;  ///< jobs that wait for a permit afterwards
  };
  struct limited_delivery {
    consumed_queue* queue = nullptr;
    delivery what;
    loop::clock::time_point since{};
  };

  // The queues (tracker_queues.cpp).
  consumed_queue& add_queue(std::string name, consumed_queue* shard_of = nullptr, bool suspects = false);
  void add_priorities();
  /// Adds the queues for the priorities of `queue` that exist although no fact names them. Only during the start.
  void look_for_priorities(const consumed_queue& queue, const std::function<void()>& then);
  void subscribe_next(std::size_t index, std::function<void(maybe_failure)> ready);
  /// Subscribes to an existing queue, once. Returns the queue for its suspects if that is new and must still be
  /// consumed.
  consumed_queue* subscribe_declared(consumed_queue& queue, const transport::declared& is);
  /// Declares a queue and subscribes. Tries again every second until this succeeds.
  void consume(consumed_queue& queue);
  void subscribe(consumed_queue& queue);
  void on_subscription_ended(consumed_queue& queue, const failure& why);
  [[nodiscard]] window window_of(const consumed_queue& queue) const;
  /// How many messages a broker that pushes them may send in advance at first.
  [[nodiscard]] std::uint32_t first_most(const consumed_queue& queue) const;
  [[nodiscard]] static bool may_have_shards(const consumed_queue& queue) noexcept;
  /// The number of queues that share what is taken in advance.
  [[nodiscard]] static std::uint32_t shards_of(const consumed_queue& queue) noexcept;
  /// Searches for the shards of a queue, starting with this number.
  void find_shards(consumed_queue& queue, std::uint32_t shard, std::function<void()> then);
  void add_shards(consumed_queue& queue, std::uint32_t shards);
  void hear_of_shards(consumed_queue& queue, const message& m);
  void look_for_shards(consumed_queue& queue);
  /// Asks the broker which of these queues have ready messages. A queue without an answer counts as one that has.
  void find_ready(std::vector<consumed_queue*> queues, std::function<void(const std::vector<consumed_queue*>&)> then);
  struct ready_search;
  void ask_next(const std::shared_ptr<ready_search>& search);

  // Queues that are paused by users (pauses.cpp).
  [[nodiscard]] bool is_paused(const consumed_queue& queue) const;
  void follow_pauses();
  void leave(consumed_queue& queue);
  void give_back(consumed_queue& queue, const delivery& d);

  /// What a message must have in common with an earlier one, in addition to its id, to count as its copy.
  [[nodiscard]] static std::size_t same_as(const consumed_queue& queue, const message& m);
  void on_delivery(consumed_queue& queue, delivery&& d);
  void run(consumed_queue& queue, delivery&& d);
  void run_behind(consumed_queue& queue);
  /// For a job that no fault may start twice.
  void note_begin(settlement& s);
  void note_begin(delivery_token token, const std::function<void(key_answer)>& then);
  [[nodiscard]] std::shared_ptr<work> start(consumed_queue& queue, delivery&& d);
  void release_key(delivery_token token, const claimed_key& key, const std::function<void(key_answer)>& then);
  void on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens);
  void forgive(delivery& d) const;
  void on_ended(const std::shared_ptr<work>& w);
  [[nodiscard]] bool runs_of(const consumed_queue& queue) const;
  /// Adds what the delivery's earlier settlements failed to store, and the records of its jobs.
  void complete(settlement& s, active& a, const work& w);
  void settle(pending&& p);
  void settle_again(pending&& p);
  void flush_settlements();
  void on_settled(pending&& p, const settle_outcome& outcome, loop::clock::time_point now);
  void unclean(consumed_queue& queue);
  void release(delivery_token token);
  void tick_results();

  // Limits and steps (tracker_gates.cpp).
  /// Returns true if jobs of the delivery must wait for a permit. Then it is being settled.
  bool park_limited(consumed_queue& queue, delivery& d);
  /// Settles deliveries of `to_park_`, or returns them if the worker stops.
  void park_next();
  /// Drops a lost delivery that waits to be parked, and returns whether there was one.
  bool forget_to_park(delivery_token token);
  /// Makes sure that all workers find a queue for jobs with permits, and then goes on with `park_next`.
  void announce(const std::string& name);
  void consume_permit_queue(const std::string& name);
  void note_permits(const delivery& d);
  /// Lets the permits of rates rest, for the jobs that have begun.
  void report_starts();
  /// Adds the permits of the delivery to its last settlement, unless its job goes on with them.
  void return_permits(planned& plan);
  void note_rest(std::chrono::milliseconds rest);
  /// Asks whether jobs wait for a rate that lets them start soon.
  void find_rated(std::function<void(bool)> then);
  /// Null if no running job of the message has steps.
  [[nodiscard]] std::vector<job_steps>* steps_of(const message& m);

  // Keeps few jobs that may start only once waiting (start_once.cpp).
  void hear_of_start_once(consumed_queue& queue);
  /// `stuck`: no job has finished for a while.
  void limit_start_once(consumed_queue& queue, bool stuck);

  // Returns waiting messages if other workers have room (sharing.cpp).
  void watch_threads();
  void tick_threads();
  /// Changes when any thread continues with another job.
  [[nodiscard]] std::uint64_t running_now() const;
  /// Returns true if its window has changed.
  bool adapt(consumed_queue& queue, bool free);
  void throttle(consumed_queue& queue);
  void unthrottle();
  void resize(const consumed_queue& queue);
  /// Since when the messages of each queue have waited for a thread, for those that could go to other workers.
  using waiting_queues = std::unordered_map<consumed_queue*, loop::clock::time_point>;
  void offer_some(const waiting_queues& waiting);
  void offer(consumed_queue& queue, loop::clock::duration waited);
  /// Lets throttled queues take a message if they have ready ones. `served`: those with jobs that wait here.
  void give_turns(const std::unordered_set<const consumed_queue*>& served);
  void share(consumed_queue& queue, bool republish);
  /// Whether jobs of `other` wait for those of `queue`.
  [[nodiscard]] static bool goes_before(const consumed_queue& queue, const consumed_queue& other) noexcept;
  /// Whether another queue has a different priority, so that threads choose between their jobs.
  [[nodiscard]] static bool has_rivals(const consumed_queue& queue) noexcept { return queue.rivals; }
  /// Returns its messages, unless lower-priority ones are waiting in one of `queues_`, starting at `next`.
  void share_if_none_waits(consumed_queue& queue, std::size_t next);
  void give_back_unstarted(delivery_token token, bool republish);
  void split(delivery_token token);
  /// How many jobs this worker starts in the time that a job may wait, based on this delivery.
  [[nodiscard]] std::uint32_t jobs_per_part(const active& a) const;
  void check_burst();
  void check_burst_queues();
  void end_burst();
  void schedule_burst_check();
  void check_drained();
  void log_dead(const planned& plan);
  void log_again(const planned& plan);
  /// Asks from time to time which tasks other workers know.
  void ask_for_tasks();
  [[nodiscard]] bool idle() const noexcept { return active_.empty() && settling_ == 0 && releasing_ == 0; }

  transport& transport_;
  loop& loop_;
  pool& pool_;
  tracker_settings settings_;
  random_source random_;
  log_sink& log_;
  std::atomic<bool>& stopping_flag_;
  line_returner returner_;
  line_reader reader_;
  const task_limits limits_{settings_.tasks, settings_.settling.default_task};

  const capabilities broker_;
  const std::chrono::milliseconds patience_;
  std::vector<std::unique_ptr<consumed_queue>> queues_;
  std::unordered_map<delivery_token, active> active_;
  std::unordered_set<delivery_token> lost_;  ///< lost while their settlement is waiting
  std::vector<pending> ready_to_settle_;
  bool flush_posted_ = false;
  std::size_t settling_ = 0;  ///< settlements without an answer
  std::size_t releasing_ = 0;
  std::size_t subscribed_ = 0;
  bool starting_ = false;    ///< subscribes to `queues_`, one after another
  std::size_t looking_ = 0;  ///< searches for shards that are not answered yet
  recent_ids settled_ids_;
  /// How often each message was lost while it was running here, by id. These losses are not crashes, because this
  /// worker is alive.
  std::unordered_map<std::string, std::int32_t> survived_;
  /// How deliveries give back their permits, if their jobs begin.
  std::unordered_map<delivery_token, std::vector<returned_permit>> permits_;
  std::deque<limited_delivery> to_park_;  ///< each counts as a settlement without an answer
  std::size_t parking_ = 0;               ///< the sum of `pending::parks`
  /// Deliveries that have permits of rates, and whether a thread had taken their job at the last check.
  std::vector<std::pair<delivery_token, bool>> unreported_;
  std::unordered_map<std::string, std::vector<job_steps>> steps_;  ///< by message id
  unix_ms rests_until_ = 0;                                        ///< of the permits that a burst waits for

  std::set<std::string> paused_;      ///< paused queues, by the names that users know
  std::set<std::string> priorities_;  ///< queues of high or low priority and of permits, of any worker
  bool stopping_ = false;
  bool results_timer_ = false;
  bool threads_timer_ = false;
  std::uint64_t ran_ = 0;      ///< `running_now` at the last check
  std::size_t throttled_ = 0;  ///< queues
  bool giving_turns_ = false;
  bool burst_timer_ = false;  ///< until the check is answered
  bool keys_stay_logged_ = false;
  bool order_wins_logged_ = false;
  bool announcing_ = false;
  bool tasks_asked_ = false;  ///< recently
  std::uint64_t deliveries_ = 0;
  std::uint64_t deliveries_at_check_ = UINT64_MAX;
  unix_ms last_retry_due_ = 0;
  std::function<void()> drained_;
  std::function<void()> when_empty_;
  std::function<void(std::function<void()>)> look_last_;
  tally counts_;
  loop::clock::time_point first_delivery_{};
  loop::clock::time_point last_settled_{};
};

}  // namespace leveret::core
