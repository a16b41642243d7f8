/// Runs one line: decodes it, finds the task, calls the handler, and reports the outcome. It knows nothing about pools
/// and deliveries: a pool passes lines, and receives outcomes through `outcome_sink`.
#pragma once

#include <atomic>
#include <chrono>
#include <ctime>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/loop.hpp"
#include "codec/codec.hpp"
#include "handlers/attempt_times.hpp"
#include "handlers/call_frame.hpp"
#include "handlers/held_rates.hpp"
#include "handlers/job_control.hpp"
#include "handlers/registry.hpp"
#include "handlers/retry.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// Settings that all attempts of a worker share. Constant while the pool runs, except for `stopping`.
struct run_settings {
  const registry* tasks = nullptr;
  std::string default_task;  ///< runs foreign objects; empty: they wait for another worker
  retry_policy retries;
  shared_times* parked_times = nullptr;  ///< for attempts that continue without a thread; null: not measured
  job_control* control = nullptr;        ///< null: no job is ever cancelled, and progress is dropped
  std::string worker;                    ///< the worker's name in records
  std::chrono::milliseconds unknown_task_patience{600'000};
  bool has_other_versions = true;  ///< false: no other worker can come for a job with an unknown argument
  bool applies_limits = true;      ///< false: no rate is ever held
  log_sink* log = nullptr;
  /// Called on the thread of a job with a hard limit, at least once for each task. May be null.
  std::function<void(const registered_task&)> on_hard_limit;
  mutable held_rates holds;  ///< those of this process's handlers, which count before the worker's loop hears of them
  std::atomic<bool> stopping{false};
  /// The flag that handlers see. In a child process, it belongs to the worker process.
  const std::atomic<bool>* stop_flag = &stopping;
};

inline constexpr std::size_t kMaxResultBytes = kMaxValueBytes;

enum class line_fate : std::uint8_t {
  retry,        ///< published again after a backoff
  retry_after,  ///< published again after `delay`
  parked,       ///< parked as `wait` says, not counted as an attempt
  put_back,     ///< this worker does not know the task or an argument: published again, not counted
  held,         ///< not run, because of `holds`: published again with its permits, not counted
  call_ended,   ///< it is a call of a batch task, whose jobs have outcomes of their own: see call_line.hpp
  expired,      ///< ended without running, because its time was over
  cancelled,    ///< ended without running, because it was cancelled
  dead
};

/// No job with this gate of a rate may start before `until`.
struct rate_hold {
  std::string gate;
  unix_ms until = 0;
};

/// A line that did not succeed.
struct failed_line {
  line_fate fate = line_fate::dead;
  std::uint32_t next_retry_count = 0;  ///< for an ended job: the number of its attempts
  std::chrono::milliseconds delay{0};
  unix_ms started = 0;  ///< for an ended job: when its last attempt began; 0: unknown
  std::string id;       ///< the job's id
  std::string text;     ///< the line for the next publication, or the dead record
  std::string reason;   ///< of a dead job, or what a job that is put back would die of
  std::string error;
  std::string task;  ///< if it is known
  job_wait wait;
  std::vector<rate_hold> holds;  ///< what its handler has asked for, or what has kept it from running
};

/// Identifies a job: by its id, and for its sender by its first message and the line there.
struct job_identity {
  std::string_view id;
  std::string_view result_id;
  std::uint32_t result_line = 0;
};

/// What the lines of a message share. The views must be valid until the last of them has ended.
struct message_view {
  std::string_view id;
  std::string_view queue;
  unix_ms unknown_since = 0;  ///< when a worker first did not know one of its tasks; 0: never
  bool wants_results = true;  ///< its sender or a notice needs them
  std::string_view reply;     ///< the address of its sender; empty: none
  /// There are notices of its jobs' ends, so outcomes must include exactly when the last attempt began.
  bool tells_start = false;
  unix_ms due = 0;           ///< 0: immediately
  bool starts_once = false;  ///< see message/crashes.hpp
};
[[nodiscard]] message_view view_of(const message& m);

/// Receives the outcome of the line that a thread runs. Exactly one of its functions is called, once.
class outcome_sink {
 public:
  outcome_sink() = default;
  outcome_sink(const outcome_sink&) = delete;
  outcome_sink& operator=(const outcome_sink&) = delete;
  virtual ~outcome_sink() = default;

  /// `json` is the result, or empty. If no results are needed, the sink drops it. `started` is when the attempt began,
  /// or 0 if no results are needed.
  virtual void succeeded(const job_identity& who, std::string_view json, unix_ms started) = 0;
  /// `dead_reason` and `attempts` are only for dead lines.
  virtual void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
                      std::uint32_t attempts) = 0;
  /// The following lines belong to this task, until another one is named.
  virtual void of_task(const registered_task&) {}
  /// The next handler must end within this time. A pool that can kill it notes the limit.
  virtual void limit(std::chrono::milliseconds) {}
  /// Of the sink that `park` has returned: see `pending_attempt::begin`.
  virtual void begun() {}
  /// The line continues without its thread. Returns the sink for its outcome, which any thread may use.
  virtual std::unique_ptr<outcome_sink> park() = 0;
};

/// Runs lines on one thread. Not thread-safe: each thread needs its own, and must create and destroy it.
class attempt_runner final : deferring {
 public:
  /// `l` provides the time. `settings` and `l` must outlive the runner and all attempts that were deferred. `times`
  /// records how long attempts take. Null: not measured.
  attempt_runner(const run_settings& settings, const loop& l, times_table* times = nullptr);
  ~attempt_runner() override;
  attempt_runner(const attempt_runner&) = delete;
  attempt_runner& operator=(const attempt_runner&) = delete;

  /// The next lines belong to `m`, whose views must outlive them.
  void begin(const message_view& m);
  /// Runs line `index` (the first is 0) of the current message. Its outcome goes to `sink` before this returns, unless
  /// the handler deferred it. At least body::kPadding readable bytes must follow `line`.
  void run(std::string_view line, std::uint32_t index, outcome_sink& sink);
  /// The thread leaves the message. Afterwards all its attempts have been measured.
  void end() {
    times_.end();
    if (frame_.line.size() > kSmallBytes) codec_.shrink();
    frame_.result.clear();  // it may be large
  }
  /// Leaves the context of the last tasks, because the thread is about to wait.
  void rest();
  /// Whether the thread must `wait` instead of taking a line (job_control::is_behind). Between very short jobs, it only
  /// checks that the second is the same, which costs a fourth.
  [[nodiscard]] bool must_wait() { return (!times_.in_lap() || std::time(nullptr) != checked_second_) && is_behind(); }
  /// Sleeps for a moment, outside the context of the last tasks.
  void wait();

 private:
  [[nodiscard]] std::string_view id_of(std::uint32_t number);
  [[nodiscard]] struct running_attempt current() const;
  [[nodiscard]] std::string_view task_name() const;
  [[nodiscard]] bool is_behind();
  /// Whether the job must end as cancelled, without running.
  [[nodiscard]] bool is_cancelled() const;
  [[nodiscard]] bool catches_cancel() const;
  /// For a line with an id of its own.
  void take_id(std::string_view own, std::uint32_t index);
  /// Returns false if the job has its outcome already, for example because this worker has no such task.
  [[nodiscard]] bool find_task(outcome_sink& sink);
  void run_task(outcome_sink& sink);
  /// Returns false if the line is not a call of one of this worker's batch tasks.
  [[nodiscard]] bool run_call(outcome_sink& sink);
  /// `jobs` follow the head of a call. Empty: the current job runs alone.
  void run_batch(outcome_sink& sink, std::string_view jobs);
  /// Nullopt if the handler has deferred the attempt.
  [[nodiscard]] std::optional<leveret_outcome> call_handler(outcome_sink& sink);
  void end_refused(std::uint32_t index, outcome_sink& sink);
  void end_cancelled(outcome_sink& sink) const;
  void end_unknown(outcome_sink& sink) const;
  [[nodiscard]] bool has_waited_enough() const;
  void put_back(outcome_sink& sink, const char* reason, std::string error) const;
  void end_failed(outcome_sink& sink, leveret_outcome outcome) const;
  void* handler_of(const registered_task& task);
  void enter(handler_context* context);
  std::unique_ptr<pending_attempt> defer() override;
  bool leave_to_other_version(std::string_view why) override;

  const run_settings& settings_;
  const loop& loop_;
  line_codec codec_;
  decoded_job job_;
  refused_line refused_;
  leveret_call frame_;
  message_view message_;                   // the current one
  job_identity who_;                       // the current or last line, like the next two
  const registered_task* task_ = nullptr;  // null: unknown
  unix_ms started_ = 0;                    // 0: not started, or not needed
  unix_ms wall_ = 0;                       // when the clock was last read for it
  std::uint64_t task_number_ = 0;          // of the decoded job
  std::string id_;               // the id of a line without its own: the message's id with room for any number
  std::size_t id_size_ = 0;      // how much of it is used; 0: it is of another message
  std::uint32_t id_number_ = 0;  // the number at its end
  std::string own_id_;           // for a line with its own id
  std::vector<void*> own_;       // per-thread handlers by task index
  const registered_task* last_limited_ = nullptr;  // for `on_hard_limit`
  handler_context* inside_ = nullptr;
  std::vector<handler_context*> entered_;  // all contexts that this thread has entered
  attempt_times times_;
  std::shared_ptr<batch_call> last_batch_;  // used again for the next call
  outcome_sink* sink_ = nullptr;            // while a handler runs
  std::time_t checked_second_ = 0;          // when the worker was last not behind
};

/// Rewrites a line that was not run, for a new message, with an explicit id and the same retry count. If the codec
/// refuses the line, it becomes a dead record, because its id would be lost otherwise.
class line_returner {
 public:
  struct returned {
    bool dead = false;
    std::string id;
    std::string task;
    std::string text;  ///< the line, or the dead record
    std::string error;
    const char* reason = "";  ///< only for dead lines
  };
  /// Foreign objects keep their ids only as jobs of a task (codec/foreign.hpp).
  void set_default_task(std::string name) { default_task_ = std::move(name); }
  /// For `catches_cancel`. May be null, and must outlive this object.
  void set_tasks(const registry* tasks) { tasks_ = tasks; }
  [[nodiscard]] returned give_back(const message& m, std::string_view line, std::uint32_t index);
  /// The dead record of a job that crashed its worker too often.
  [[nodiscard]] returned crashed(const message& m, std::string_view line, std::uint32_t index, std::int32_t crashes);

  /// The dead record of a job whose whole message is refused.
  [[nodiscard]] returned refused(const message& m, std::string_view line, std::uint32_t index,
                                 const refused_delivery& why);

  /// The task that a line names, if it can be read. The view is valid until the next call.
  [[nodiscard]] std::string_view task_of(std::string_view line);
  /// Identifies the job of a line. The views are valid until the next call.
  [[nodiscard]] job_identity identify(const message& m, std::string_view line, std::uint32_t index);
  /// The job that `identify` read last. Valid until the next call. Null: the codec refuses the line.
  [[nodiscard]] const decoded_job* identified() const noexcept { return readable_ ? &job_ : nullptr; }
  /// Whether the task of that job does.
  [[nodiscard]] bool catches_cancel() const;

  struct charged {
    failed_line failure;
    job_identity who;  ///< its views are valid until the next call
    std::string_view dead_reason;
    std::uint32_t attempts = 0;
  };
  /// Records a failed attempt whose process has ended. `reason` is kReasonCrashed or kReasonTimeLimit. It is used if
  /// the job is dead, because it may not be retried or has crashed `max_crashes` times. `error` is the text for the
  /// records. If the attempt has `kept_step`, its failure is the job's first, and no limit of retries applies. If it
  /// `shares_failure` with the other jobs of a call, it is not dead, but runs once more alone.
  [[nodiscard]] charged charge(const message& m, std::string_view line, std::uint32_t index, const char* reason,
                               std::string_view error, const run_settings& settings, std::int32_t max_crashes,
                               unix_ms now, bool kept_step, bool shares_failure = false);

 private:
  line_codec codec_;
  decoded_job job_;
  refused_line refused_;
  std::string default_task_;
  const registry* tasks_ = nullptr;
  std::string id_;
  bool readable_ = false;  // of the line that `identify` read last
};

}  // namespace leveret::core
