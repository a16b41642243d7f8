// The rest of a slow message, after its waiting jobs went to other workers.
//
// A message cannot be changed on RabbitMQ. So its running jobs are published as a new message, to a queue that only
// this worker consumes. When the worker receives the new message, it acknowledges the old one, and the delivery
// continues as that of the new message. If the worker dies, the new message returns to its queue. There it has expired,
// so the broker immediately sends it to the jobs' own queue.
//
// Each step may fail. Until the old message is acknowledged, all its jobs return after a crash.
#include <algorithm>
#include <iterator>
#include <utility>

#include "transports/rabbitmq/consuming/consumer_state.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr subscription_id kFirstRunning = subscription_id{1} << 62;  // outside of the transport's own range
// A rest that has not come after this time is probably lost.
constexpr std::chrono::milliseconds kRestLate{kRunningKept};
constexpr std::chrono::hours kRestForgotten{1};

}  // namespace

void consumers::replace(delivery_token token, const std::string& mark,
                        const std::function<void(const std::string&)>& publish) {
  const auto found = deliveries_.find(token);
  if (found == deliveries_.end() || draining_) return;
  const std::shared_ptr<subscription> of = found->second.from->sub;
  if (of->stopping || of->running) return;
  const auto go_on = [this, token, mark, publish](const std::string& queue) {
    if (!holds(token) || draining_) return;
    const auto now = reactor::clock::now();
    for (auto each = expected_.begin(); each != expected_.end();) {
      each = now - each->second.published > kRestForgotten ? expected_.erase(each) : std::next(each);
    }
    expected_[mark] = {token, now};
    publish(queue);
  };
  const auto [place, first] = running_.emplace(of->queue, kFirstRunning + running_.size());
  if (first) {
    const std::string queue = running_queue(of->queue, random_());
    note(queue, {true, false});
    subscriber events;
    events.on_delivery = [](const delivery&) {};
    events.on_lost = of->events->on_lost;
    subscribe(place->second, queue, {UINT32_MAX, UINT64_MAX / 2, 0}, std::move(events));
  }
  const auto own = subscriptions_.find(place->second);
  // Without it, the queue cannot be declared: a permission is missing, or the limit of queues is reached.
  if (own == subscriptions_.end()) return;
  const std::shared_ptr<subscription>& s = own->second;
  s->running = true;
  if (s->current && s->current->confirmed) {
    go_on(s->queue);
  } else {
    s->begun.emplace_back(go_on);
  }
}

// A worker that stops must wait for the rest and acknowledge it. Otherwise its jobs, which have finished, run again.
bool consumers::expects_rest() const noexcept {
  return std::any_of(expected_.begin(), expected_.end(), [now = reactor::clock::now()](const auto& each) {
    return now - each.second.published < kRestLate;
  });
}

void consumers::take_over(const std::shared_ptr<stream>& st, const incoming& message) {
  const auto expected = expected_.find(message.props.type);
  if (expected == expected_.end()) {  // lost with a connection: its jobs do not run any more
    st->acks.gone(message.tag);
    st->ch->pass_on(message.tag);
    return;
  }
  const auto found = deliveries_.find(expected->second.token);
  expected_.erase(expected);
  std::shared_ptr<stream> done = st;  // the stream whose delivery has ended, or whose message came back as a whole
  std::uint64_t tag = message.tag;
  if (found != deliveries_.end()) {
    handed& h = found->second;
    --h.from->sub->out;
    h.from->sub->out_bytes -= h.size;
    std::swap(h.from, done);
    std::swap(h.tag, tag);
    ++h.from->sub->out;
    h.from->sub->out_bytes += h.size;
  }
  done->acks.finish(tag);
  done->waiting.emplace_back([](bool) {});
  hand_out(*done->sub);
  after_finish(done);
}

}  // namespace leveret::core::rabbitmq
