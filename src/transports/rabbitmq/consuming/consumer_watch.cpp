// Finds consumers that get no messages although they should, reports them through the transport's health, and replaces
// them.
//
// Known causes: the broker's process for a channel ended silently; a queue forgot its consumer (after network
// partitions, rabbitmq-server had several such bugs); basic.consume for a queue without a leader is never answered. If
// a whole connection is silent, its heartbeat detects that.
#include <algorithm>

#include "transports/rabbitmq/consuming/consumer_state.hpp"

namespace leveret::core::rabbitmq {
namespace {

// After a consumer has started, another server's count may be outdated for a moment, so one check proves nothing.
constexpr int kLooksToMiss = 2;

// A consumer may be counted and still get no messages: if another program deletes a queue and immediately declares it
// again, RabbitMQ (3.10.8) consumes the new queue for the old channel, which silently drops the messages. So a stream
// without messages is replaced after a long time. Closing the old one returns the messages that it got.
constexpr int kHeartbeatsToRenew = 6;

// With more subscriptions, the healthy ones take turns at being checked, and are replaced more rarely in proportion. So
// an idle worker costs the broker the same, however many queues it has.
constexpr std::size_t kLooksAtOnce = 32;

std::string seconds(reactor::clock::duration time) {
  return std::to_string(std::chrono::duration_cast<std::chrono::seconds>(time).count()) + " s";
}

}  // namespace

void consumers::watch() {
  watch_ = reactor_.after(limits_.heartbeat / 2, [this] {
    ++watched_;
    const auto all = subscriptions_;
    for (const auto& entry : all) watch(entry.second);
    rebalance();
    watch();
  });
}

void consumers::watch(const std::shared_ptr<subscription>& s) {
  if (s->stopping || s->swapping || link_.up() == nullptr) return;
  const auto now = reactor::clock::now();
  const auto st = s->current;
  if (!st || !st->confirmed) {
    const auto waited = now - s->waits_since;
    if (waited > limits_.heartbeat && s->problem.empty()) {
      tell_problem(*s, "the broker has not let it begin for " + seconds(waited));
    }
    if (st && waited > 2 * limits_.heartbeat) {
      stream_ended(st, AMQP_INTERNAL_ERROR, "the broker did not answer basic.consume within " + seconds(waited));
    }
    return;
  }
  if (st->quieting || st->leaving || !st->consuming) return;
  if (st->looking) {
    const auto waited = now - st->looked;
    if (waited > limits_.heartbeat) tell_problem(*s, "its channel has not answered for " + seconds(waited));
    if (waited > 2 * limits_.heartbeat) {
      stream_ended(st, AMQP_INTERNAL_ERROR, "its channel did not answer within " + seconds(waited));
    }
    return;
  }
  if (std::exchange(st->arrivals_seen, st->arrivals) != st->arrivals) {
    st->missed = 0;
    st->idle_since = now;
    return;
  }
  const std::size_t turns = std::max<std::size_t>((subscriptions_.size() + kLooksAtOnce - 1) / kLooksAtOnce, 1);
  if (s->problem.empty() && (s->id + watched_) % turns != 0) return;
  const auto lifetime = static_cast<int>(turns) * kHeartbeatsToRenew * limits_.heartbeat;
  // The consumer of an ordered queue may wait for its turn for any length of time.
  if (!s->ordered && now - st->idle_since > lifetime && st->acks.out() == 0 && st->waiting.empty()) {
    st->idle_since = now;
    renew(s, true);
    return;
  }
  look(st);
}

void consumers::look(const std::shared_ptr<stream>& st) {
  st->looking = true;
  st->looked = reactor::clock::now();
  st->count([this, st](const call_result& r, const queue_counts& found) {
    st->looking = false;
    subscription& s = *st->sub;
    if (!r.done() || s.current != st || s.stopping) return;  // the stream has its own event for the end of the channel
    if (found.consumers > 0) {
      st->missed = 0;
      tell_problem(s, {});
    } else if (++st->missed < kLooksToMiss) {
      tell_problem(s, "the broker counts no consumer of it");
    } else {
      stream_ended(st, AMQP_INTERNAL_ERROR, "the broker has forgotten its consumer");
    }
  });
}

// Only if no queue is consumed and no job runs. The messages return when the connection is closed.
bool consumers::is_stuck() {
  const bool all = !subscriptions_.empty() && deliveries_.empty() &&
                   std::all_of(subscriptions_.begin(), subscriptions_.end(),
                               [](const auto& each) { return !each.second->problem.empty(); });
  return std::exchange(all_had_problems_, all) && all;
}

void consumers::tell_problem(subscription& s, const std::string& text) {
  if (s.problem == text) return;
  s.problem = text;
  if (on_problem_) on_problem_();
}

std::string consumers::problem() const {
  for (const auto& entry : subscriptions_) {
    const subscription& s = *entry.second;
    if (!s.problem.empty()) return "queue \"" + s.queue + "\" is not consumed: " + s.problem;
  }
  return {};
}

}  // namespace leveret::core::rabbitmq
