/// What programs and workers tell each other about running work: cancellations and reports.
#pragma once

#include <chrono>
#include <cstdint>
#include <vector>

#include "message/message.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core {

/// A job to cancel.
struct cancellation {
  std::string id;          ///< the job's id
  std::string message_id;  ///< the id of its first message, followed by its line there
  std::uint32_t line = 0;
  /// The result line that says that the job is cancelled, as in the contract. Empty: only a worker may end the job, so
  /// it stays in its message, and leaves its gate, unless it waits there for its turn.
  std::string result;
  bool terminate = false;  ///< kill the process of a worker's pool that runs the job
  unix_ms not_before = 0;  ///< the cancellation gets this time if the clock is behind it
  bool is_copy = false;    ///< for the store next to a broker that has this cancellation already, so no id is freed
  bool keeps_id = false;   ///< the job undoes its work, so its chosen id stays reserved
  bool is_exact = false;   ///< it gets exactly the time `not_before`, so a job that has got the id since then stays

  [[nodiscard]] unix_ms time_at(unix_ms now) const noexcept { return is_exact || now < not_before ? not_before : now; }
  [[nodiscard]] bool frees_id() const noexcept { return !is_copy && !keeps_id; }
};
/// What workers learn about a cancelled job.
struct cancelled_job {
  std::string id;
  bool terminate = false;
  unix_ms time = 0;         ///< of the cancellation. It does not concern jobs that got the id later: see id_since.hpp
  std::int64_t number = 0;  ///< later cancellations have higher ones. 0 on RabbitMQ
};
enum class cancel_outcome {
  ended,  ///< it was waiting: it is removed or will be skipped, and its result is stored
  asked   ///< workers are informed: one that has not started the job ends it as cancelled
};

/// News for any process of the broker. Only the latest report of a kind and id is kept.
struct report {
  std::string kind;
  std::string id;
  std::string body;   ///< JSON
  std::string reply;  ///< progress: the address of the job's sender, for brokers that do not store reports
  unix_ms time = 0;   ///< when it was stored
  std::chrono::milliseconds ttl{60'000};
};
inline constexpr const char* kReportWorker = "worker";  ///< id: the worker's name
/// For `known`, on a broker that pushes messages: the last reports of all workers of the past hour, also expired ones.
inline constexpr const char* kReportPastWorker = "past worker";
inline constexpr const char* kReportProgress = "progress";  ///< id: the job's

namespace parts {

class control : public part {
 public:
  /// Cancels jobs. Answers in the given order. The cancellation is durable when `then` is called, and the key of a
  /// chosen id is free (claim.hpp). A parked job leaves its gate, and ends like a waiting job that shares its message:
  /// its result is stored, and a worker drops it.
  virtual void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) = 0;
  /// Calls `on_cancelled` on the loop for every cancelled job: first for earlier ones, then for new ones. `then` is
  /// called in between. For a job that was cancelled before its delivery, it is called before on_delivery. It may be
  /// called twice for a job. After `then`, call this function again with the same `on_cancelled` to catch up: `then`
  /// follows all jobs that were cancelled before that call.
  virtual void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) = 0;
  /// Publishes a report, which may be lost in a crash.
  virtual void publish_report(report r, done then) = 0;
  /// The reports of a kind that have not expired. An empty `id` means all. RabbitMQ has only the reports of workers.
  virtual void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) = 0;
};

}  // namespace parts
}  // namespace leveret::core
