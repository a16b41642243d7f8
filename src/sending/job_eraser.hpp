/// Erases what is stored of finished jobs, for a client. Other jobs in the same results and records stay whole. Blocks.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "message/job_state.hpp"
#include "sending/client.hpp"
#include "sending/job_traces.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {

struct dropped_job {
  std::string id;
  unix_ms since = 0;  ///< its `id_since`
};

/// For ids that several jobs may have had one after another: the `id_since` of those that are meant.
using meant_jobs = std::map<std::string, std::set<unix_ms>>;

class job_eraser {
 public:
  /// An id that is not in `meant` stands for all jobs that have had it.
  explicit job_eraser(client& of, meant_jobs meant = {}, shared_progress progress = nullptr)
      : client_(of), can_(of.get_abilities()), meant_(std::move(meant)), progress_(std::move(progress)) {}

  /// Erases the results, lines in records, dead records, steps and progress of those jobs that have finished. Answers
  /// in the order of `job_ids`. Without `is_database` it looks for dead records only in `queues`.
  [[nodiscard]] std::vector<erase_outcome> erase(const std::vector<std::string>& job_ids,
                                                 const std::vector<std::string>& queues);
  /// Erases all but the results of jobs whose dead records are gone.
  void clear_dropped(const std::vector<dropped_job>& jobs);

 private:
  /// What the broker has of a job.
  struct stored_job {
    std::optional<job_state> end;  ///< what its results say: see `job_result`

    bool is_live = false;  ///< it waits or runs
    bool is_dead = false;  ///< it has a dead record
    bool has_gates = false;
    bool has_returned = false;  ///< its steps say so
    bool is_recorded = false;   ///< a record has its line
    bool has_ended = false;     ///< a record says so
    bool is_over = false;       ///< whatever the results say: it is in no message, or another job has got its id
  };
  using stored_jobs = std::map<std::string, stored_job>;

  [[nodiscard]] bool is_stopped() const { return progress_ && progress_->stopped; }
  /// `seek`: also reads bodies for the jobs of which it finds nothing else. Adds the queues of dead ones.
  [[nodiscard]] stored_jobs look_at(const job_places& jobs, bool seek, std::set<std::string>& dead_queues);
  void note_record(const result_chunk& chunk, stored_jobs& all) const;
  /// Returns the ids of the dead records that it has removed.
  [[nodiscard]] std::set<std::string> remove_dead(const std::set<std::string>& queues,
                                                  const std::vector<std::string>& ids);
  /// `jobs` has the latest `id_since` that is meant with each id.
  void clear(const std::map<std::string, unix_ms>& jobs, bool with_results);

  client& client_;
  const abilities can_;
  const meant_jobs meant_;
  const shared_progress progress_;
  std::set<std::pair<std::string, unix_ms>> others_;  ///< id and `first_since` of jobs that are not meant, and may run
};

}  // namespace leveret::core
