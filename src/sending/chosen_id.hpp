/// Ids that an application chooses for its jobs, such as "order-17". The job's line has it as `order-17/1`, in the form
/// of all ids. So results, cancellations, retries and dead records find the job like any other.
#pragma once

#include <chrono>
#include <mutex>
#include <string>
#include <string_view>

#include "sending/coalescer.hpp"

namespace leveret::core {

inline constexpr std::size_t kMaxChosenIdBytes = 250;
/// If a job is lost together with its queue, its id becomes free after this time.
inline constexpr std::chrono::hours kIdHeldFor{24 * 30};

/// The `id` of the job's line. Throws std::invalid_argument if the id is too long, has white space, control characters,
/// quotes or backslashes, or looks like an id that Leveret makes.
[[nodiscard]] std::string chosen_job_id(std::string_view id);

/// The envelope of a job with a chosen id. Its idempotency key makes a second send find the job until it has ended.
[[nodiscard]] envelope claiming_id(envelope e);

/// Orders the sends and cancellations of one client, also while the clock stands still in a test, or is behind that of
/// another machine: see codec/id_since.hpp. Thread-safe.
class id_clock {
 public:
  /// The `id_since` of a job that is sent or replayed now. It is later than all cancellations so far.
  [[nodiscard]] unix_ms for_job(unix_ms now);
  /// The time of a cancellation. It is not before any job so far.
  [[nodiscard]] unix_ms for_cancellation(unix_ms now);

 private:
  std::mutex mutex_;  // a leaf
  unix_ms job_ = 0;
  unix_ms cancellation_ = 0;
};

}  // namespace leveret::core
