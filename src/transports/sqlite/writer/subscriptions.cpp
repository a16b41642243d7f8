#include "transports/sqlite/writer/subscriptions.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core::sqlite {

namespace {

constexpr std::uint64_t kLeaseAtOnce = 1024;
/// With more subscriptions, it costs less to ask for the next queue with ready messages than to try each.
constexpr std::size_t kFewSubscriptions = 32;
constexpr std::size_t kDueAtOnce = 1000;

/// One query answers for all queues up to the next one with ready messages, so idle queues cost almost nothing.
class ready_queues {
 public:
  explicit ready_queues(store& db) : store_(db) {}
  [[nodiscard]] bool has(queue_key queue) {
    if (queue < from_ || queue > ready_) {
      from_ = queue;
      ready_ = store_.next_ready(queue);
    }
    return queue == ready_;
  }

 private:
  store& store_;
  queue_key from_ = INT64_MAX;
  queue_key ready_ = 0;
};

}  // namespace

bool subscriptions::subscribe(subscribe_op& op) {
  const auto queue = file_.db.find_queue(op.queue);
  auto events = std::make_shared<subscriber>(std::move(op.events));
  if (!queue) {
    const failure why = not_there("consume", op.queue, file_.at.path);
    if (events->on_ended) file_.out.post([events, why] { events->on_ended(why); });
    return false;
  }
  subscription& s = subs_[op.id];
  s.queue = std::move(op.queue);
  s.key = *queue;
  if (is_ordered(s.queue)) s.base = unordered_queue(s.queue);
  s.w = op.w;
  s.events = std::move(events);
  owner_.add_consumers(s.key, 1);
  ++active_subs_;
  return true;
}

bool subscriptions::resize(subscription_id id, window w) {
  const auto found = subs_.find(id);
  if (found == subs_.end()) return false;
  found->second.w = w;
  found->second.maybe_ready = true;
  return true;
}

void subscriptions::unsubscribe(subscription_id id) {
  const auto found = subs_.find(id);
  if (found == subs_.end() || !found->second.active) return;
  owner_.add_consumers(found->second.key, -1);
  --active_subs_;
  found->second.active = false;
  if (found->second.messages == 0) subs_.erase(found);
}

void subscriptions::close() {
  for (const auto& [id, s] : std::exchange(subs_, {})) {
    const failure why = closed_failure("consume \"" + s.queue + "\"", file_.at.path);
    if (s.active && s.events->on_ended) file_.out.post([events = s.events, why] { events->on_ended(why); });
  }
  active_subs_ = 0;
}

bool subscriptions::any_is_full() const {
  return std::any_of(subs_.begin(), subs_.end(), [](const auto& each) { return each.second.is_full(); });
}

bool subscriptions::any_awaits_acks(std::size_t count) const {
  return std::any_of(subs_.begin(), subs_.end(), [count](const auto& each) {
    const subscription& s = each.second;
    return s.messages > 0 && (!s.active || !s.base.empty() || (s.is_full() && 8 * count >= s.messages));
  });
}

std::uint64_t subscriptions::interest() const {
  std::uint64_t mask = 0;
  for (const auto& [id, s] : subs_) {
    if (s.active) mask |= queue_interest(s.key);
  }
  return mask;
}

void subscriptions::note_rings(std::uint64_t rung) {
  if (rung == 0) return;
  for (auto& [id, s] : subs_) {
    if (!s.active || (queue_interest(s.key) & rung) == 0) continue;
    s.maybe_ready = true;
    look_for_due_ = true;
  }
}

bool subscriptions::has_room(const subscription& s) const {
  const std::uint64_t out = s.messages - s.freed_messages;
  return s.active && out < s.w.messages && (out == 0 || s.bytes - s.freed_bytes < s.w.bytes) && !has_its_share(s);
}

bool subscriptions::has_its_share(const subscription& s) const {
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
void subscriptions::share_out() {
  const auto ordered = [](const auto& each) { return each.second.active && !each.second.base.empty(); };
  if (std::none_of(subs_.begin(), subs_.end(), ordered)) return;
  const std::map<queue_key, std::uint64_t> consumers = file_.db.live_consumers(file_.here);
  for (auto& [id, s] : subs_) {
    if (s.base.empty()) continue;
    const auto found = consumers.find(s.key);
    const std::uint64_t all = found == consumers.end() ? 1 : std::max<std::uint64_t>(found->second, 1);
    s.share = (kOrderedShards + all - 1) / all;
    s.overdue = true;
  }
}

bool subscriptions::needs_transaction() {
  if (active_subs_ == 0) return false;
  if (look_for_due_) {
    first_due_ = file_.db.first_due();
    look_for_due_ = false;
  }
  if (first_due_ && *first_due_ <= file_.events.wall()) return true;
  ready_queues ready(file_.db);
  for (auto& [id, s] : subs_) {
    if (!s.maybe_ready) continue;
    if (s.base.empty() && !has_room(s)) continue;  // for an ordered queue this takes longer than the query
    if (ready.has(s.key)) {
      if (!has_room(s)) continue;
      if (!file_.db.is_held_back(s.key)) return true;
    }
    s.maybe_ready = false;
  }
  return false;
}

void subscriptions::free_room(const leased& ended) {
  subscription& s = subs_.at(ended.sub);
  s.freed_messages += 1;
  s.freed_bytes += static_cast<std::uint64_t>(ended.l.bytes);
  s.maybe_ready = true;
}

void subscriptions::move_due() {
  if (const auto due = first_due(); !due || *due > file_.events.wall()) return;
  file_.db.move_due(file_.events.wall(), kDueAtOnce);
  first_due_ = file_.db.first_due();
}

void subscriptions::lease_messages() {
  const bool is_new = owner_.new_key() != 0;
  const owner_key owner = is_new ? owner_.new_key() : owner_.key();
  if (owner == 0) return;
  has_backlog_ = false;
  ready_queues ready(file_.db);
  for (auto& [id, s] : subs_) {
    if (!s.maybe_ready) continue;
    if (is_new) {  // it has lost all its messages
      s.freed_messages = s.messages;
      s.freed_bytes = s.bytes;
    }
    if (!has_room(s)) continue;
    if (subs_.size() > kFewSubscriptions && !ready.has(s.key)) {
      exhausted_.push_back(id);
      continue;
    }
    const std::uint64_t out = s.messages - s.freed_messages;
    const std::uint64_t out_bytes = s.bytes - s.freed_bytes;
    bool more = false;
    const std::vector<lease> leases =
        file_.db.lease_messages(owner, s.key, static_cast<std::size_t>(std::min(s.w.messages - out, kLeaseAtOnce)),
                                s.w.bytes > out_bytes ? s.w.bytes - out_bytes : 0, out == 0, more);
    has_backlog_ = has_backlog_ || more;
    // There are no more messages, or the next one does not fit until the consumer settles others.
    if (!more || leases.empty()) exhausted_.push_back(id);
    for (const lease& l : leases) leased_.push_back({l, id});
  }
  for (auto& [id, s] : subs_) s.overdue = false;
}

void subscriptions::committed(const std::function<void(const leased&)>& take) {
  for (const subscription_id id : exhausted_) subs_.at(id).maybe_ready = false;
  for (const leased& one : leased_) {
    subscription& s = subs_.at(one.sub);
    ++s.messages;
    s.bytes += static_cast<std::uint64_t>(one.l.bytes);
    take(one);
  }
  end_transaction();
}

void subscriptions::rolled_back() {
  look_for_due_ = true;
  end_transaction();
}

void subscriptions::end_transaction() {
  leased_.clear();
  exhausted_.clear();
  for (auto& [id, s] : subs_) s.freed_messages = s.freed_bytes = 0;
}

void subscriptions::replace(const leased& old, const lease& now) {
  subs_.at(old.sub).bytes += static_cast<std::uint64_t>(now.bytes) - static_cast<std::uint64_t>(old.l.bytes);
}

void subscriptions::remove(const leased& ended) {
  subscription& s = subs_.at(ended.sub);
  --s.messages;
  s.bytes -= static_cast<std::uint64_t>(ended.l.bytes);
  s.maybe_ready = true;
  if (!s.active && s.messages == 0) subs_.erase(ended.sub);
}

}  // namespace leveret::core::sqlite
