/// Cancels jobs and purges queues for a client. Both end waiting jobs in their messages, so that counts and lists need
/// no correction, and every program that waits for such a job learns of its end. Blocks.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <unordered_set>
#include <vector>

#include "sending/client.hpp"
#include "sending/job_traces.hpp"
#include "transports/early_ends.hpp"

namespace leveret::core {

class early_ender {
 public:
  explicit early_ender(client& of) : client_(of), can_(of.get_abilities()) {}

  /// As `client::cancel`, without children. All jobs have the same time.
  [[nodiscard]] std::vector<bool> cancel(const std::vector<cancellation>& jobs,
                                         const std::vector<std::string>& message_ids);
  /// As `client::purge`, for waiting jobs. `progress` counts a message that it could not read as one job.
  [[nodiscard]] std::uint64_t purge(const std::string& queue, const shared_progress& progress);

 private:
  // Jobs in strict order end from the last one on. Otherwise workers would run later ones behind a gap.
  void take_out_last_first(const std::vector<cancellation>& jobs);
  std::uint64_t purge_last_first(const std::string& queue, std::uint64_t parked, action_progress& progress);

  /// Those of the jobs that catch this cancellation, with their `first_since`.
  [[nodiscard]] std::map<std::string, unix_ms> find_catching(const std::vector<std::string>& ids);
  /// Makes the cancellations of jobs that are still in their messages.
  [[nodiscard]] std::vector<cancellation> for_workers(const std::vector<cancellation>& jobs, bool has_looked);
  /// Takes the jobs of `wanted_` out of the messages that it finds.
  void take_out(const message_search& search);
  /// Returns false if a message has changed in the meantime.
  bool try_to_take_out(const message_search& search);
  /// Ends children that nothing else would end, because their messages were removed without a word.
  void end_lost_children(const job_places& jobs);
  /// Of the messages that it can list. With `waiting` of them gone, those that are newer than the purge stay.
  std::uint64_t purge_listed(const std::string& queue, std::uint64_t waiting, action_progress& progress);
  std::vector<bool> make(std::vector<early_end> ends);

  client& client_;
  const abilities can_;
  unix_ms time_ = 0;
  bool terminates_ = false;
  /// Jobs with permits end last. Otherwise their permits would let out wanted jobs, and workers would start those.
  bool spares_holders_ = true;
  std::vector<message_search> with_holders_;  ///< the searches that have found such jobs
  std::unordered_set<std::string> wanted_;
  std::unordered_set<std::string> ended_;
  std::unordered_set<std::string> seen_;   ///< in a message that it has not changed
  std::unordered_set<std::string> stuck_;  ///< those of them that wait, and that it cannot take out
  std::vector<message> to_wake_;           ///< delayed, each with one job that catches its cancellation
  /// By job in strict order: its message, and whether it waits for its turn.
  std::map<std::string, std::pair<std::string, bool>> in_order_;
};

}  // namespace leveret::core
