/// Cancels jobs and purges queues for a client. Both end waiting jobs in their messages, so that counts and lists need
/// no correction, and every program that waits for such a job learns of its end. Blocks.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "sending/client.hpp"
#include "sending/job_traces.hpp"
#include "transports/early_ends.hpp"

namespace leveret::core {

/// When a message of a set may end, so that its permits let out no other one of the set. Lower ranks go first.
struct standing {
  static constexpr std::size_t kFree = 0;  ///< it has no permit
  /// It waits for its turn. These end from the last one on, or workers would run later ones behind a gap. The next
  /// ranks are for messages that have so many permits, and wait for a further one.
  static constexpr std::size_t kInLine = 1;
  static constexpr std::size_t kHolder = 1'000'000;

  std::size_t rank = kHolder;
  std::string message = {};
};
[[nodiscard]] standing standing_of(const browsed_message& found);

struct job_to_cancel {
  std::string id;
  unix_ms since = 0;  ///< its `id_since`, if a later job with its id must stay. 0: whichever job has the id now
};

struct cancel_step {
  bool terminate = false;
  std::vector<std::string> message_ids;  ///< where the jobs were seen
  /// The jobs that are parked or in these messages end in one transaction. Otherwise all but `kFree` ones are spared.
  bool is_together = false;
  std::function<bool()> spares_unseen;  ///< asked if jobs are not found, because they may have permits
};

class early_ender {
 public:
  explicit early_ender(client& of) : client_(of), can_(of.get_abilities()) {}

  /// One step of a `canceller`. Returns for each job whether it has ended. Call it only once.
  [[nodiscard]] std::vector<bool> cancel(const std::vector<job_to_cancel>& wanted, const cancel_step& how);
  /// The jobs that `cancel` has left unchanged.
  [[nodiscard]] const std::map<std::string, standing>& spared() const noexcept { return spared_; }
  /// As `client::purge`, for the waiting jobs of the parts of a queue. `progress` counts a message that it could not
  /// read as one job. Throws not_found only if there is a single part.
  [[nodiscard]] std::uint64_t purge(const std::vector<std::string>& queues, const shared_progress& progress);

 private:
  struct purged_queue {
    std::string name;
    queue_stats before;
    bool is_readable = true;
    std::uint64_t removed = 0;
  };
  /// A message that a purge removes later.
  struct waiter {
    std::size_t rank = 0;
    std::int64_t place = 0;
    std::string message;
    std::size_t bytes = 0;
  };
  /// One pass of a purge through all parts. Children stay while their parents do, because their ends would let those go
  /// on. The sets have `ends_gate`s.
  struct purge_pass {
    /// Notes a message that must stay in this pass. Returns false if it may go.
    bool spares(const browsed_message& found);

    std::optional<std::set<std::string>> to_spare;  ///< nullopt: all children, because their parents are not known yet
    std::set<std::string> spared = {};
    std::set<std::string> of_children = {};  ///< where spared children wait for their own
    std::set<std::string> of_holders = {};   ///< where `waiters` do
    std::vector<waiter> waiters = {};        ///< they have permits, and wait for another or for their children
  };

  [[nodiscard]] std::vector<cancellation> cancellations_of(const std::vector<job_to_cancel>& wanted);
  [[nodiscard]] std::vector<std::string> unseen() const;
  void take_out_all(const cancel_step& how);
  /// Those of the jobs with an exact time whose ids later jobs have.
  [[nodiscard]] std::unordered_set<std::string> given_away(const std::vector<cancellation>& jobs);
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
  /// Goes once through the messages that it can list. When as many are gone as there were, newer ones than the purge
  /// stay. With `pass`, so do those that it spares.
  void purge_listed(purged_queue& queue, purge_pass* pass, action_progress& progress);
  void purge_waiters(std::vector<waiter> waiters, std::vector<purged_queue>& queues, action_progress& progress);
  /// Leaves only holders of permits that wait for no child.
  void purge_in_order(std::vector<purged_queue>& parts, action_progress& progress);
  void purge_rest(purged_queue& queue, const shared_progress& progress);
  std::vector<bool> make(std::vector<early_end> ends);

  client& client_;
  const abilities can_;
  unix_ms purge_began_ = 0;
  bool terminates_ = false;
  bool spares_ = false;
  std::map<std::string, standing> spared_;
  std::unordered_map<std::string, unix_ms> wanted_;  ///< with the times of their cancellations
  std::unordered_set<std::string> ended_;
  std::unordered_set<std::string> seen_;   ///< in a message that it has not changed
  std::unordered_set<std::string> stuck_;  ///< those of them that wait, and that it cannot take out
  std::vector<message> to_wake_;           ///< delayed, each with one job that catches its cancellation
};

}  // namespace leveret::core
