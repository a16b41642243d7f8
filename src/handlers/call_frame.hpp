/// One attempt as the C ABI sees it: the object behind `leveret_call*`. It is on a pool thread's stack, and reused for
/// every line.
#pragma once

#include <atomic>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "codec/codec.hpp"
#include "gates/commands.hpp"
#include "handlers/job_control.hpp"
#include "handlers/retry.hpp"

namespace leveret::core {

class batch_call;

/// Receives the log lines of handlers. Thread-safe.
class log_sink {
 public:
  virtual ~log_sink() = default;
  /// `event` is a short name in snake_case. `job` is a job id or empty.
  virtual void log(leveret_log_level level, std::string_view event, std::string_view job, std::string_view text) = 0;
};

/// What a handler that asks for a retry says about the next attempt, in addition to the delay.
struct next_attempt {
  bool charged = true;           ///< false: the retry count stays the same, and no limit of retries ends the job
  bool limited = true;           ///< false: it always counts, but no limit of retries ends the job
  bool other_arguments = false;  ///< the three texts replace the job's arguments; empty: it has none
  std::string args;              ///< a JSON array
  std::string kwargs;            ///< a JSON object
  std::string value_types;       ///< a JSON object
  std::optional<job_wait> wait;  ///< the job is parked, and the rest does not count
  bool has_steps = false;        ///< the run has used steps; this counts whatever the outcome is
  bool progressed = false;       ///< the run has kept a new step, so earlier failures do not count any more
  bool asked = true;             ///< false: the handler has failed, and its task has a backoff of its own
  bool ends_cancelled = false;   ///< there is no next attempt: the job has dealt with its cancellation
  bool ends_expired = false;     ///< the same for its expiry
  bool holds_rates = false;      ///< no job with the same keys of the task's rates starts before the delay is over
  /// With `holds_rates`: only the rates of this name.
  std::optional<std::string> held_name = {};
};

/// An attempt whose handler continues after `call` has returned, for example a coroutine. Only handlers inside this
/// library can do that. It is not part of the C ABI.
class pending_attempt {
 public:
  pending_attempt() = default;
  pending_attempt(const pending_attempt&) = delete;
  pending_attempt& operator=(const pending_attempt&) = delete;
  virtual ~pending_attempt() = default;

  /// Its handler begins now, which is when the job counts for a rate. Without this call, its end counts.
  virtual void begin() = 0;
  /// Ends the attempt, once, from any thread. `result` is one JSON value or empty. `failure` and `delay_ms` are the
  /// same as for `fail` of the C ABI.
  virtual void finish(leveret_outcome outcome, std::string_view result, std::string_view failure,
                      std::int64_t delay_ms) = 0;
  /// Describes the next attempt. Call it before `finish` with LEVERET_RETRY_AFTER.
  virtual void next(next_attempt how) = 0;
};

/// Lets the running handler become a pending attempt.
class deferring {
 public:
  virtual ~deferring() = default;
  /// Call it inside `call`, at most once. Then the return value of `call` is ignored, and its arguments become invalid
  /// afterwards.
  virtual std::unique_ptr<pending_attempt> defer() = 0;
  /// Returns the job to its queue if another version of its task has accepted the arguments, and the job may still
  /// wait. Then it returns true, and the return value of `call` is ignored.
  [[nodiscard]] virtual bool leave_to_other_version(std::string_view why) = 0;
};

}  // namespace leveret::core

/// Global, because the C ABI declares it.
struct leveret_call {
  const leveret::core::decoded_job* job = nullptr;
  std::string_view job_id;
  std::string_view message_id;
  std::string_view line;
  leveret::core::unix_ms id_since = 0;  ///< its `cancellable_since`: see codec/caught.hpp
  std::string_view queue;
  leveret::core::unix_ms deadline = 0;  ///< 0: none
  bool wants_result = true;             ///< false: a result would be dropped, so it need not be written
  bool starts_once = false;             ///< see message/crashes.hpp
  const std::atomic<bool>* stopping = nullptr;
  leveret::core::job_control* control = nullptr;  ///< may be null
  std::string_view worker;                        ///< its name in records
  std::string_view reply;                         ///< its message's `progress_address`
  leveret::core::log_sink* log = nullptr;
  leveret::core::deferring* deferring = nullptr;
  leveret::core::json_writer result;
  std::string failure;  ///< set by `fail`
  std::int64_t delay_ms = 0;
  /// Only for LEVERET_RETRY_AFTER. None: like this attempt, and counted.
  std::optional<leveret::core::next_attempt> next;
  const leveret::core::retry_policy* retries = nullptr;  ///< the worker's policy; null: no job is retried
  std::int32_t task_retries = -1;                        ///< the task's own limit; -1: none
  std::deque<std::string> raws;                          ///< texts that `raw` has returned, at stable addresses
  /// While the handler of a batch task runs: its jobs. Each has a frame of its own, in which the next two are set.
  std::shared_ptr<leveret::core::batch_call> batch;
  std::optional<leveret_outcome> outcome;  ///< none: that of the call
  bool fails_with_call = false;            ///< `outcome` is a failure of the whole call

  /// Whether a failure of this attempt would end the job.
  [[nodiscard]] bool last_attempt() const noexcept {
    return retries == nullptr ||
           !leveret::core::may_retry(*retries, job->retry_count, job->retries_with(task_retries), task_retries);
  }
  [[nodiscard]] std::string_view progress_address() const noexcept {
    return !reply.empty() && job->has_whole() ? leveret::core::kNoProgressAddress : reply;
  }
  void reset() {
    result.clear();
    failure.clear();
    delay_ms = 0;
    if (next || !raws.empty()) reset_rare();
  }
  [[gnu::noinline]] void reset_rare() {
    next.reset();
    raws.clear();
  }
};
