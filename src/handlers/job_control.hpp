/// The connection between running jobs and their worker.
#pragma once

#include <cstdlib>
#include <ctime>
#include <string>
#include <string_view>

#include "base/wall_clock.hpp"

namespace leveret::core {

/// The system's time, exact to a few milliseconds and cheap. Unlike the steady clock, it also counts a machine's sleep.
[[nodiscard]] inline unix_ms coarse_wall_now() noexcept {
  timespec now{};
  clock_gettime(CLOCK_REALTIME_COARSE, &now);
  return unix_ms{now.tv_sec} * 1000 + now.tv_nsec / 1'000'000;
}

/// Whether a worker that knew the cancellations at `known_at` may still rely on that. The clock may also be set back.
[[nodiscard]] inline bool is_recent(unix_ms known_at, unix_ms now) noexcept { return std::abs(now - known_at) <= 250; }

/// The name under which a worker also notes a cancellation with `terminate`. No job has it as its id.
[[nodiscard]] inline std::string terminated_id(std::string_view job_id) { return std::string(job_id) + '\n'; }

/// Thread-safe. Outlives every attempt. `none` has no cancelled jobs, and drops progress.
class job_control {
 public:
  job_control() = default;
  job_control(const job_control&) = delete;
  job_control& operator=(const job_control&) = delete;
  virtual ~job_control() = default;

  /// When this id was cancelled last; 0: never. Cheap as long as no job was ever cancelled.
  [[nodiscard]] virtual unix_ms cancelled_at(std::string_view job_id) const = 0;
  /// Whether the job was cancelled since it got its id (id_since.hpp). Called before the job starts, which then does
  /// not happen, and by its handler.
  [[nodiscard]] bool is_cancelled(std::string_view job_id, unix_ms id_since) const {
    const unix_ms time = cancelled_at(job_id);
    return time != 0 && time >= id_since;
  }
  /// The same for a cancellation with `terminate`, which no job catches.
  [[nodiscard]] bool is_terminated(std::string_view job_id, unix_ms since) const {
    return is_cancelled(terminated_id(job_id), since);
  }
  /// When the worker last knew all cancellations, by `coarse_wall_now`. 0: it always does.
  [[nodiscard]] virtual unix_ms cancellations_known_at() const { return 0; }
  /// Whether the worker has stood still, and may have missed cancellations. No job may start then.
  [[nodiscard]] bool is_behind() const {
    const unix_ms known_at = cancellations_known_at();
    return known_at != 0 && !is_recent(known_at, coarse_wall_now());
  }
  /// When a stopping worker ends the jobs that still run, by `coarse_wall_now`. 0: it is not stopping.
  [[nodiscard]] virtual unix_ms grace_end() const { return 0; }
  /// Reports a job's progress. `body` is a JSON object, and `reply` the reply address of its message.
  virtual void progress(std::string_view job_id, std::string_view reply, std::string_view body) = 0;
  /// Notes that a running job of this message has a `steps_gate`, which is to expire after the job's end.
  virtual void has_steps(std::string_view /*message_id*/, std::string_view /*job_id*/, std::string_view /*gate*/) {}
  /// Notes that a running job of this message has kept a new step, for the case that its process ends.
  virtual void kept_step(std::string_view /*message_id*/, std::string_view /*job_id*/) {}
};

}  // namespace leveret::core
