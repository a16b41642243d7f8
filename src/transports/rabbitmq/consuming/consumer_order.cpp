// How a consumer leaves an ordered queue, and which worker consumes which of them.
//
// The broker sends an ordered queue to one consumer at a time, one message at a time, and to the next consumer when
// that one is gone. When a consumer is cancelled or its channel is closed, the next consumer immediately gets the
// following message, and perhaps the unsettled message after it. When the connection ends, in whatever way, the
// unsettled message returns first. (Tried with RabbitMQ 3.10.8: the order was wrong for 20 of 20 closed channels, and
// for none of 32 connections.) So:
// - A consumer that moves to other queues (`rebalance`) leaves when a message is settled but not acknowledged: it
//   sends the cancel first, and then the acknowledgement. With a prefetch of 1, no other message can be on its way.
// - A consumer that stops does the same if it has a message. It delivers no later messages. They return with the
//   connection, unless the queue was only paused: then the next subscription takes the consumer over (`come_back`).
#include <algorithm>
#include <map>
#include <utility>

#include "message/queue_names.hpp"
#include "transports/rabbitmq/consuming/consumer_state.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr subscription_id kFirstMembership = subscription_id{1} << 63;  // outside of the transport's own range

}  // namespace

void consumers::leave(const std::shared_ptr<stream>& st, std::function<void(bool)> then) {
  st->leaving = true;
  st->left.push_back(std::move(then));
  if (st->sub->stopping && !has_out(st)) end_leaving(st, true);
}

bool consumers::has_out(const std::shared_ptr<stream>& st) const {
  return std::any_of(deliveries_.begin(), deliveries_.end(), [&](const auto& each) { return each.second.from == st; });
}

// The last message is settled: the acknowledgement follows the cancel.
void consumers::cancel_and_leave(const std::shared_ptr<stream>& st) {
  st->cancelling = true;
  const std::string tag = st->consumer_tag();
  amqp_basic_cancel_t method{};
  method.consumer_tag = as_bytes(tag);
  st->ch->call(AMQP_BASIC_CANCEL_METHOD, &method, [this, st](const call_result& r) {
    if (!r.done()) return;
    st->consuming = false;
    flush(st);
  });
}

// A consumer that has left without a cancel still has the queue's turn, so a new one would never get a message.
bool consumers::come_back(const std::shared_ptr<subscription>& s) {
  const auto found = std::find_if(streams_.begin(), streams_.end(), [&s](const auto& st) {
    return st->leaving && !st->cancelling && st->sub->stopping && st->sub->queue == s->queue && st->ch->open();
  });
  if (found == streams_.end()) return false;
  const std::shared_ptr<stream>& st = *found;
  st->sub->current = nullptr;
  st->sub = s;
  st->leaving = false;
  s->current = st;
  tell_problem(*s, {});
  if (const std::uint64_t tag = std::exchange(st->released, 0); tag != 0) {
    st->acks.gone(tag);
    st->ch->requeue(tag);
  }
  if (auto unseen = std::exchange(st->unseen, std::nullopt)) hand_out(*s, s->current, std::move(*unseen));
  return true;
}

// Called if a message is returned while its consumer leaves: a worker that stops has not run it. Returns false if the
// consumer does not leave any more.
bool consumers::keep_until_the_end(const std::shared_ptr<stream>& st) {
  if (st->sub->stopping) {
    end_leaving(st, true);
    return true;
  }
  st->leaving = false;
  st->sub->swapping = false;
  end_leaving(st, false);
  return false;
}

void consumers::end_leaving(const std::shared_ptr<stream>& st, bool as_meant) {
  const auto left = std::exchange(st->left, {});
  for (const auto& then : left) then(as_meant);
}

// Declared once, before the ordered queue itself. RabbitMQ (3.10.8) shows a new queue before its leader runs, and
// closes the connection of a client that consumes it too early (`noproc` in rabbit_quorum_queue:consume). Declared this
// early, the queue is running when a second worker comes. If it cannot be declared, `join` reports the cause.
void consumers::make_members(const std::string& queue, std::function<void()> then) {
  if (!is_ordered(queue)) {
    then();
    return;
  }
  const std::string members = ordered_members_queue(unordered_queue(queue));
  const auto [made, first] = made_.emplace(members, making{});
  if (made->second.done) {
    then();
    return;
  }
  made->second.waiting.push_back(std::move(then));
  if (!first) return;
  declare_queue(operations_, members, 0, true, [this, members](const found_queue&, const maybe_failure&) {
    making& m = made_[members];
    m.done = true;
    for (const auto& go_on : std::exchange(m.waiting, {})) go_on();
  });
}

// For an ordered queue, the broker tells only whether it has a consumer. It does not count waiting consumers, or tell
// whose turn it is. So each worker also consumes a queue without messages, where all workers are counted.
void consumers::join(const std::string& base) {
  if (memberships_.count(base) != 0) return;
  const std::string members = ordered_members_queue(base);
  const subscription_id id = kFirstMembership + memberships_.size();
  memberships_[base] = id;
  note(members, {true, false});
  subscriber events;
  events.on_delivery = [](const delivery&) {};  // messages from other programs stay there
  subscribe(id, members, {1, 1, 1}, std::move(events));
}

// The first worker would be the active consumer of all ordered queues, and later workers would wait forever.
void consumers::rebalance() {
  for (const auto& [base, id] : memberships_) {
    const auto member = subscriptions_.find(id);
    if (member == subscriptions_.end() || !member->second->current || !member->second->current->confirmed) continue;
    member->second->current->count([this, base = base](const call_result& r, const queue_counts& found) {
      if (r.done() && !draining_) rebalance(base, found.consumers);
    });
  }
}

void consumers::rebalance(const std::string& base, std::uint64_t workers) {
  if (workers < 2) return;
  const std::uint64_t share = (kOrderedShards + workers - 1) / workers;
  std::vector<std::shared_ptr<subscription>> active;
  for (const auto& [id, s] : subscriptions_) {
    // A stream that has received a message is the active consumer of its queue.
    if (s->ordered && s->base == base && s->current && s->current->arrivals > 0 && !s->swapping) active.push_back(s);
  }
  std::size_t most = active.size();
  for (const auto& s : active) {
    if (most <= share) return;
    if (!has_out(s->current)) continue;
    renew(s, false);
    --most;
  }
}

}  // namespace leveret::core::rabbitmq
