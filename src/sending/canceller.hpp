/// Cancels a set of jobs and their descendants in steps, so that no freed permit starts another job of the set.
///
/// A parent always ends before its children, because their ends would let it go on. Jobs without permits end when they
/// are found. The others are *put off* until the set is complete, and then end in the order of their `standing`. Both
/// rules fit together, because a child that would need the permit of its ancestor is refused.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "sending/client.hpp"
#include "sending/early_ender.hpp"

namespace leveret::core {

/// For one thread at a time. Its calls block.
class canceller {
 public:
  /// `is_single`: it gets only one job. `since`: see `job_to_cancel`; by id.
  canceller(bool terminate, bool is_single, std::map<std::string, unix_ms> since = {});

  /// Cancels jobs or puts them off. Jobs in strict order must be added in that order.
  void add(client& c, const std::vector<std::string>& ids, const std::vector<std::string>& message_ids);
  void add_children_of(client& c, const std::vector<std::string>& parents);
  /// Cancels some descendants, or if `is_complete` also jobs that were put off. Returns false if there were none.
  bool step(client& c, bool is_complete);
  /// Leaves the added jobs that were put off unchanged.
  void stop();

  /// For each added job that was cancelled, whether it has ended immediately.
  [[nodiscard]] const std::map<std::string, bool>& ended() const noexcept { return ended_; }
  /// How many jobs were cancelled, with descendants.
  [[nodiscard]] std::uint64_t count() const noexcept { return count_; }
  /// The cancelled jobs whose descendants need further steps.
  [[nodiscard]] std::vector<std::string> unfinished() const;

 private:
  struct member {
    std::string id;
    std::string top;           ///< the added job from which it descends, or its own id
    std::string message = {};  ///< where it was seen
  };
  struct group {
    std::string ends;
    std::string parent;
    std::string top;
  };
  using members = std::vector<member>;

  void cancel(client& c, const members& jobs, const cancel_step& how);
  void cancel_together(client& c, const members& jobs);
  void cancel_or_put_off(client& c, const members& jobs, std::vector<std::string> message_ids);
  [[nodiscard]] std::vector<group> groups_of(client& c, const members& parents) const;
  /// Gives the holders that were put off their ranks: parents come first, because their children may wait for permits.
  void sort_holders(client& c);

  const bool terminates_;
  const bool is_single_;
  const std::map<std::string, unix_ms> since_;
  std::optional<bool> has_waiters_;  ///< whether any job of the broker waits for a permit
  std::vector<group> groups_;        ///< of cancelled parents
  group current_;
  std::deque<std::string> children_;        ///< those of `current_` that are left
  std::map<std::size_t, members> put_off_;  ///< by rank
  std::map<std::string, bool> ended_;
  std::uint64_t count_ = 0;
};

}  // namespace leveret::core
