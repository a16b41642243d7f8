#include "transports/sqlite/writer/ownership.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core::sqlite {

void ownership::add_consumers(queue_key queue, int count) {
  consumers_[queue] += count;
  recounted_.insert(queue);
  consumers_changed_ = true;
}

bool ownership::find_removal() {
  if (owner_ == 0 || store_.has_owner(owner_)) return false;
  owner_ = 0;
  owner_moved_ = false;
  consumers_changed_ = !consumers_.empty();
  return true;
}

bool ownership::needs_transaction() const { return !gone_.empty() || owner_moved_ || consumers_changed_; }

void ownership::step() {
  new_owner_ = 0;
  if (!gone_.empty()) {
    for (const owner_row& row : store_.owners()) {
      if (std::find(gone_.begin(), gone_.end(), row.owner) == gone_.end() || row.owner == owner_) continue;
      if (observer_.still_gone(row, store_, seat_)) store_.remove_owner(row.owner, true);
    }
  }
  // If the row is missing, this process was considered dead, because it was stopped for longer than its lease. Other
  // consumers now have its messages.
  const bool had = owner_ != 0 && store_.has_owner(owner_);
  if (!had && !consumers_.empty()) {
    new_owner_ = store_.add_owner(seat_.identity());
    for (const auto& [queue, count] : consumers_) store_.set_consumers(new_owner_, queue, count);
    return;
  }
  if (!had) return;
  if (owner_moved_) store_.move_owner(owner_, seat_.identity());
  for (const queue_key queue : recounted_) store_.set_consumers(owner_, queue, consumers_[queue]);
}

bool ownership::committed() {
  gone_.clear();
  owner_moved_ = consumers_changed_ = false;
  for (const queue_key queue : std::exchange(recounted_, {})) {
    if (consumers_[queue] == 0) consumers_.erase(queue);
  }
  if (new_owner_ == 0) return false;
  return std::exchange(owner_, new_owner_) != 0;
}

}  // namespace leveret::core::sqlite
