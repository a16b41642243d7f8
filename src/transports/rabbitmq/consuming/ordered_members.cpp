#include "transports/rabbitmq/consuming/ordered_members.hpp"

#include <memory>
#include <utility>

#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {

namespace {

constexpr subscription_id kFirstMembership = subscription_id{1} << 63;  // outside of the transport's own range

}  // namespace

// Declared once, before the first ordered queue. If it cannot be declared, `join` reports the cause.
void ordered_members::declare(const std::string& queue, std::function<void()> then) {
  if (!is_ordered(queue)) return then();
  const std::string members = ordered_members_queue(unordered_queue(queue));
  const auto [made, first] = made_.emplace(members, making{});
  if (made->second.done) return then();
  made->second.waiting.push_back(std::move(then));
  if (!first) return;
  declare_queue(context_.ops, members, {}, [this, members](const found_queue&, const maybe_failure&) {
    making& m = made_[members];
    m.done = true;
    for (const auto& go_on : std::exchange(m.waiting, {})) go_on();
  });
}

void ordered_members::join(const std::string& base) {
  if (memberships_.count(base) != 0) return;
  const std::string members = ordered_members_queue(base);
  const subscription_id id = kFirstMembership + memberships_.size();
  memberships_[base].id = id;
  subs_.note(members, {true, false});
  subscriber events;
  events.on_delivery = [](const delivery&) {};  // messages from other programs stay there
  subs_.add(id, members, {1, 1, 1}, std::move(events));
}

// The first worker would be the active consumer of all ordered queues, and later workers would wait forever.
void ordered_members::rebalance() {
  left_.clear();
  for (const auto& each : memberships_) count_workers(each.first);
}

// A consumer learns from its first message that it is the active one, and it can leave only while it has a message.
void ordered_members::on_arrival(const subscription& s) {
  const std::string base(unordered_queue(s.state().queue));
  if (memberships_.count(base) == 0) return;
  if (s.current()->state().arrivals == 1) count_workers(base);
  leave_surplus(base);
}

void ordered_members::count_workers(const std::string& base) {
  const auto member = subs_.find(memberships_.at(base).id);
  if (!member || !member->current() || !member->current()->state().confirmed) return;
  member->current()->count([this, base](const call_result& r, const queue_counts& found) {
    if (!r.done() || context_.draining) return;
    memberships_.at(base).workers = found.consumers;
    leave_surplus(base);
  });
}

void ordered_members::leave_surplus(const std::string& base) {
  const std::uint64_t workers = memberships_.at(base).workers;
  if (workers < 2) return;
  const std::uint64_t share = (kOrderedShards + workers - 1) / workers;
  std::vector<std::shared_ptr<subscription>> active;
  for (const auto& [id, s] : subs_.by_id()) {
    if (!s->state().ordered || unordered_queue(s->state().queue) != base) continue;
    // A channel that has received a message is the active consumer of its queue.
    if (s->current() && s->current()->state().arrivals > 0 && !s->is_renewing()) active.push_back(s);
  }
  std::size_t most = active.size();
  for (const auto& s : active) {
    if (most <= share) return;
    // A queue that has come back stays for a while: the other workers may be stopping.
    if (!s->has_out() || !left_.insert(s->state().id).second) continue;
    s->renew(false);
    --most;
  }
}

}  // namespace leveret::core::rabbitmq
