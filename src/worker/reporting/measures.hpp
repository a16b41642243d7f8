/// Everything that a worker has measured since it started, for its reports and `/metrics`: how its jobs ended, by task;
/// how long they ran and waited; and why they failed. docs/adr/0042.
#pragma once

#include <cstddef>
#include <deque>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "codec/codec.hpp"
#include "handlers/attempt_times.hpp"
#include "handlers/registry.hpp"
#include "pools/pool.hpp"
#include "settling/settling.hpp"
#include "worker/reporting/causes.hpp"
#include "worker/reporting/worker_report.hpp"

namespace leveret::core {

/// Call all functions on the loop.
class measures {
 public:
  /// The number of failures that are kept, and the longest error text.
  static constexpr std::size_t kFailures = 10;
  static constexpr std::size_t kErrorBytes = 500;
  /// How many failures of one task stay if other tasks fail too.
  static constexpr std::ptrdiff_t kOfOneTask = 3;
  /// The number of succeeded jobs in a report.
  static constexpr std::size_t kSamples = 10;

  /// A worker with more tasks leaves those without jobs out of its reports, which it publishes every few seconds.
  static constexpr std::size_t kReportedUnused = 100;

  explicit measures(const registry& tasks);
  /// Adds a queue from which the worker takes jobs.
  void add_queue(std::string_view queue);

  /// Adds a stored settlement. `queue`: the queue of its message.
  void count(const planned& plan, std::string_view queue, unix_ms now);
  /// Drops the errors up to `time`. The counts of tasks stay.
  void forget_errors_until(unix_ms time);
  /// Corrects the `since` of the jobs that run now: a job that did not run at the previous call has begun after it,
  /// however long the worker has had its message.
  [[nodiscard]] std::vector<running_job> with_starts(std::vector<running_job> jobs, unix_ms now);
  /// A JSON object, whose fields docs/adr/0042 describes. `times`: the measurements of the pool's threads. It contains
  /// some jobs that succeeded after `since`.
  [[nodiscard]] std::string json(const std::vector<const times_table*>& times, unix_ms since) const;
  /// The same, with the current state of the pool.
  [[nodiscard]] std::string json(const pool& handlers, std::size_t running) const;

 private:
  struct measured_task {
    std::string name;
    tally ends;
  };
  struct noted_failure {
    std::string job;
    std::string task;
    std::string queue;
    unix_ms time = 0;
    std::string error;
    bool last = false;  ///< the job is dead
  };

  void note(const failed_line& line, std::string_view queue, unix_ms now);
  /// `unused`: also the tasks without jobs.
  void write(json_writer& out, const std::vector<const times_table*>& times, unix_ms since, bool unused) const;
  void write_samples(json_writer& out, const std::vector<const times_table*>& times, unix_ms since) const;

  std::vector<measured_task> tasks_;  // by name
  std::unordered_map<task_key, std::size_t> places_;
  std::set<std::string> task_queues_;                    // whether the worker reads them or not
  std::unordered_map<std::string, std::string> queues_;  // the names for users, by the queues' own names
  std::deque<noted_failure> failures_;                   // newest last
  causes causes_;
  std::unordered_map<std::string, unix_ms> starts_;  // of the jobs that ran at `looked_`, by id
  unix_ms looked_ = 0;
};

}  // namespace leveret::core
