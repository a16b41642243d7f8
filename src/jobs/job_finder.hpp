/// Finds out what became of jobs. Every way of asking ends here, so all give the same answer.
///
/// A look-up makes at most 6 calls, whatever the number of jobs and queues, and stops when it has the answers:
///
/// 1. Results and records.
/// 2. The messages that these name, and the jobs' parked messages, dead records and cancellations.
/// 3. A search in all messages, for jobs that have moved without a record, or just now.
/// 4. Results again, for jobs that have finished in the meantime.
/// 5. The reports of workers, for jobs that a worker holds or that the broker cannot show.
/// 6. The results of the jobs in those reports, which tell how many threads have become free since.
///
/// Step 3 sees all queues at one moment, and a job's result is stored before its message is removed. So an unfinished
/// job is never `unknown`. A single job with `job_search::quick` may add a call for its id's key. Jobs that are
/// cancelled and have no result add one for their gates.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "jobs/job_view.hpp"
#include "sending/client.hpp"

namespace leveret::core {

struct job_search {
  /// Skips step 3 for a chosen id that is free and has no trace. So a program may ask often for ids that were not sent
  /// yet. It misses a job that has waited for longer than it holds its id, 30 days.
  bool quick = false;
  /// Also finds the messages and dead records of finished jobs, for their lines.
  bool lines = false;
  bool counts = false;  ///< sets `browsed_message::jobs_before`
  /// False: a job that a worker holds may be called `running` before it starts, and RabbitMQ's `pending` while it runs.
  bool starts = true;
  /// False: ignores results and records, and tells only whether a message or a dead record has the job.
  bool results = true;
  std::vector<std::string> messages;    ///< in which the caller has seen the jobs
  std::vector<std::string> spellings;   ///< how other programs may have escaped the ids in JSON
  std::function<void()> between_calls;  ///< for tests
};

/// The views are in the order of `ids`. Blocks, and throws what the client throws.
[[nodiscard]] std::vector<job_view> find_jobs(client& broker, const std::vector<job_id>& ids,
                                              const job_search& how = {});

[[nodiscard]] inline job_view look_up_job(client& broker, const job_id& id, const job_search& how = {}) {
  return std::move(find_jobs(broker, {id}, how).front());
}

}  // namespace leveret::core
