// Which messages a transaction takes for the consumers, and whose leases it returns: see writer.hpp.
#include <algorithm>

#include "message/queue_names.hpp"
#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::uint64_t kLeaseAtOnce = 1024;
/// With more subscriptions, it costs less to ask for the next queue with ready messages than to try each.
constexpr std::size_t kFewSubscriptions = 32;

}  // namespace

bool writer::has_room(const subscription& s) const {
  const std::uint64_t out = s.messages - s.freed_messages;
  return s.active && out < s.w.messages && (out == 0 || s.bytes - s.freed_bytes < s.w.bytes) && !has_its_share(s);
}

bool writer::has_its_share(const subscription& s) const {
  if (s.base.empty() || s.overdue) return false;
  const auto holds = std::count_if(subs_.begin(), subs_.end(), [&](const auto& each) {
    return each.second.base == s.base && each.second.messages > each.second.freed_messages;
  });
  const auto taken =
      std::count_if(leased_.begin(), leased_.end(), [&](const leased& c) { return subs_.at(c.sub).base == s.base; });
  return static_cast<std::uint64_t>(holds + taken) >= s.share;
}

// A process that settles a message of an ordered queue could always take the next one immediately, and consumers in
// other processes would get none. So no process takes more than its share, unless a message still waits at the next
// tick, because the other consumers are busy or stopped.
void writer::share_out() {
  const auto ordered = [](const auto& each) { return each.second.active && !each.second.base.empty(); };
  if (std::none_of(subs_.begin(), subs_.end(), ordered)) return;
  const std::map<queue_key, std::uint64_t> consumers = store_.live_consumers(seat_);
  for (auto& [id, s] : subs_) {
    if (s.base.empty()) continue;
    const auto found = consumers.find(s.key);
    const std::uint64_t all = found == consumers.end() ? 1 : std::max<std::uint64_t>(found->second, 1);
    s.share = (kOrderedShards + all - 1) / all;
    s.overdue = true;
  }
}

void writer::step_owners() {
  if (!gone_.empty()) {
    for (const owner_row& row : store_.owners()) {
      if (std::find(gone_.begin(), gone_.end(), row.owner) == gone_.end() || row.owner == owner_) continue;
      if (observer_.still_gone(row, store_, seat_)) store_.remove_owner(row.owner, true);
    }
    gone_done_ = true;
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

void writer::step_leases() {
  const owner_key owner = new_owner_ != 0 ? new_owner_ : owner_;
  bool closing = false;
  {
    const std::lock_guard lock(inbox_mutex_);
    closing = closing_;
  }
  if (closing || owner == 0) return;
  queue_key from = INT64_MAX;
  queue_key ready = 0;
  for (auto& [id, s] : subs_) {
    if (!s.maybe_ready) continue;
    if (new_owner_ != 0) {  // it has lost all its messages
      s.freed_messages = s.messages;
      s.freed_bytes = s.bytes;
    }
    if (!has_room(s)) continue;
    if (subs_.size() > kFewSubscriptions) {
      if (s.key < from || s.key > ready) {
        from = s.key;
        ready = store_.next_ready(from);
      }
      if (s.key != ready) {
        exhausted_.push_back(id);
        continue;
      }
    }
    const std::uint64_t out = s.messages - s.freed_messages;
    const std::uint64_t out_bytes = s.bytes - s.freed_bytes;
    bool more = false;
    const std::vector<lease> leases =
        store_.lease_messages(owner, s.key, static_cast<std::size_t>(std::min(s.w.messages - out, kLeaseAtOnce)),
                              s.w.bytes > out_bytes ? s.w.bytes - out_bytes : 0, out == 0, more);
    // There are no more messages, or the next one does not fit until the consumer settles others.
    if (!more || leases.empty()) exhausted_.push_back(id);
    for (const lease& l : leases) leased_.push_back({l, id, 0});
  }
  for (auto& [id, s] : subs_) s.overdue = false;
}

}  // namespace leveret::core::sqlite
