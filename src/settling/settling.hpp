/// Turns the outcomes of a delivery's lines into one settlement: results, retries, dead jobs and returned lines. Pure
/// functions: time and random numbers are passed in.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "handlers/attempt.hpp"
#include "handlers/retry.hpp"
#include "message/ids.hpp"
#include "pools/work.hpp"
#include "settling/ended_jobs.hpp"

namespace leveret::core {

/// Counts of jobs. `retried` counts attempts that were followed by another one.
struct tally {
  std::uint64_t succeeded = 0;
  std::uint64_t retried = 0;
  std::uint64_t dead = 0;
  std::uint64_t expired = 0;    ///< not run, because it was too late
  std::uint64_t cancelled = 0;  ///< ended without running, because it was cancelled
  std::uint64_t returned = 0;   ///< returned without running: unknown task, worker stopped, message split
  std::uint64_t parked = 0;     ///< runs that ended with a wait

  tally& operator+=(const tally& other) noexcept {
    succeeded += other.succeeded;
    retried += other.retried;
    dead += other.dead;
    expired += other.expired;
    cancelled += other.cancelled;
    returned += other.returned;
    parked += other.parked;
    return *this;
  }
  [[nodiscard]] std::uint64_t not_succeeded() const noexcept {
    return retried + dead + expired + cancelled + returned + parked;
  }
};

/// As `jobs_per_part`: the jobs stay in one message, although their ids make it larger than a sender's.
inline constexpr std::uint32_t kOnePart = UINT32_MAX - 1;

class measures;

struct settling_settings {
  retry_policy retries;
  const registry* tasks = nullptr;  ///< for their own backoff; may be null
  std::string default_task;         ///< for lines without a task
  measures* measured = nullptr;     ///< counts what was settled; null: not measured
  /// The first and the longest delay for a job whose task only another worker knows.
  std::chrono::milliseconds put_back_soon{10};
  std::chrono::milliseconds put_back_delay{5'000};
  /// The same for a task that no worker knows.
  std::chrono::milliseconds unknown_first{1'000};
  std::chrono::milliseconds unknown_longest{16'000};
  /// The tasks in the reports of live workers. Nullopt: not known yet.
  std::optional<std::string> known_tasks = {};
  std::chrono::milliseconds due_bucket{50};  ///< retries that are due within one bucket share a message
  const job_control* control = nullptr;      ///< null: no job is cancelled
  std::string ended_queue;                   ///< the queue for notices of jobs whose message names none; empty: none
};

/// The effects of a settlement, once it is stored.
struct planned {
  settlement what;
  ended_jobs ended;  ///< for notices in the same settlement
  tally counts;
  /// `counts` by task, including unknown tasks, of which only `returned` is counted.
  std::vector<std::pair<task_key, tally>> tasks;
  std::vector<failed_line> dead;   ///< for the log; `text` was moved away
  std::vector<failed_line> again;  ///< the jobs that will be tried again, with their delays; without `text`
  bool unknown_task = false;       ///< this worker does not know the task of some job
  bool known_elsewhere = false;    ///< another worker may know that task
  unix_ms last_retry_due = 0;      ///< of this settlement's retries with backoff; 0: none
  bool began = true;               ///< false: the job that has the delivery's permits has not run
  std::vector<std::chrono::milliseconds> spans;  ///< of the limits for which it parks jobs
  std::vector<rate_hold> holds;                  ///< of its failed lines

  [[nodiscard]] tally& of(task_key task);
};

/// A running job that has a `steps_gate`.
struct job_steps {
  std::string job;
  /// Empty: an earlier settlement of its message has dealt with the job. The note of its steps may come after that.
  std::string gate;
};

/// The queue for retries and waits of the jobs in `m`.
[[nodiscard]] std::string origin_of(const message& m);
/// A new message for one line of `m`, with the headers that last as long as its job.
[[nodiscard]] message single_message(const message& m, const std::string& queue, std::string line, unix_ms now,
                                     const random_source& random);

/// Makes the settlement of `w` after its end. Lines in `w.unstarted()` return to the queue, in messages of at most
/// `jobs_per_part` jobs. `results` are those that are not stored yet. `since`: when the pool got the work; 0: unknown.
/// `steps` has jobs of `w`: see `finish_gates`.
/// `ended` was taken from `w` before, and is not stored yet.
[[nodiscard]] planned plan_settlement(work& w, const settling_settings& settings, unix_ms now,
                                      const random_source& random, line_returner& returner,
                                      std::uint32_t jobs_per_part = UINT32_MAX, unix_ms since = 0,
                                      std::vector<job_steps>* steps = nullptr, ended_lines ended = {});

/// Makes a settlement for the results that `w` has so far, while it continues.
[[nodiscard]] planned plan_results(work& w, unix_ms now, line_returner& returner);

/// Makes a settlement for the lines in `ended`, while the others continue. The lines in `w.unstarted()` return to the
/// queue as in `plan_settlement`, unless `jobs_per_part` is 0.
[[nodiscard]] planned plan_part(work& w, ended_lines& ended, const settling_settings& settings, unix_ms now,
                                const random_source& random, line_returner& returner, std::uint32_t jobs_per_part,
                                std::vector<job_steps>& steps);

/// As `plan_part`, without any outcome.
[[nodiscard]] planned plan_only_unstarted(work& w, std::uint32_t jobs_per_part, unix_ms now,
                                          const random_source& random, line_returner& returner);

/// The same message with only these lines, under explicit ids.
[[nodiscard]] message with_only(const message& m, const std::vector<std::uint32_t>& lines, line_returner& returner);

/// Publishes a delivery that did not run again, behind the others of its queue, so that no return is counted. Earlier
/// counts are kept.
[[nodiscard]] planned plan_pass_on(const delivery& d);

/// Ends a delivery that did not run, and publishes these lines of it to `queue`, under explicit ids.
[[nodiscard]] planned plan_forward(const delivery& d, const std::vector<std::uint32_t>& lines, const std::string& queue,
                                   unix_ms now, const random_source& random, line_returner& returner);

/// Moves a whole returned delivery to `queue`, under explicit ids. With `singles`, each job gets its own message.
[[nodiscard]] planned plan_move(const delivery& d, const std::string& queue, bool singles, unix_ms now,
                                const random_source& random, line_returner& returner);

/// As `plan_pass_on`, but under a new message id, so that nothing that was noted of the old one applies.
[[nodiscard]] planned plan_return_as_new(const delivery& d, unix_ms now, const random_source& random,
                                         line_returner& returner);

/// Makes the jobs of a returned delivery dead, because each crashed its worker `crashes` times.
[[nodiscard]] planned plan_crashed(const delivery& d, std::int32_t crashes, line_returner& returner);

/// Makes the jobs of a refused delivery dead, without running them.
[[nodiscard]] planned plan_refused(const delivery& d, const refused_delivery& why, line_returner& returner);

/// Makes the jobs in `plan.what.publish[index]` dead, because the broker never accepts that message.
void give_up_publish(planned& plan, std::size_t index, const std::string& why, line_returner& returner);

/// The most lines that a worker counts. A foreign body without a limit may have more. It becomes one dead record with
/// the beginning of the body.
inline constexpr std::size_t kMaxLines = 1u << 20;
[[nodiscard]] bool has_too_many_lines(const message& m);
[[nodiscard]] planned plan_too_many_lines(const delivery& d);

}  // namespace leveret::core
