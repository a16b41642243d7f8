/// The connection between running jobs and their worker.
#pragma once

#include <string>
#include <string_view>

#include "base/wall_clock.hpp"

namespace leveret::core {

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
  /// Reports a job's progress. `body` is a JSON object, and `reply` the reply address of its message.
  virtual void progress(std::string_view job_id, std::string_view reply, std::string_view body) = 0;
};

}  // namespace leveret::core
