#include "transports/rabbitmq/consuming/running_rests.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {

namespace {

constexpr subscription_id kFirstRunning = subscription_id{1} << 62;  // outside of the transport's own range
// A rest that has not come after this time is probably lost.
constexpr std::chrono::milliseconds kRestLate{kRunningKept};
constexpr std::chrono::hours kRestForgotten{1};

}  // namespace

void running_rests::replace(delivery_token token, const std::string& mark,
                            const std::function<void(const std::string&)>& publish) {
  const deliveries::handed* const slow = handed_.find(token);
  if (slow == nullptr || context_.draining) return;
  subscription& of = slow->from->sub();
  if (of.state().stopping || of.is_diverted()) return;
  const auto [place, first] = running_.emplace(of.state().queue, kFirstRunning + running_.size());
  if (first) {
    const std::string queue = running_queue(of.state().queue, context_.random());
    subs_.note(queue, {true, false});
    subscriber events;
    events.on_lost = of.out().events()->on_lost;
    subs_.add(place->second, queue, {UINT32_MAX, UINT64_MAX / 2, 0}, std::move(events),
              [this](const channel_ptr& from, const incoming& message) { take_over(from, message); });
  }
  const auto own = subs_.find(place->second);
  // Without it, the queue cannot be declared: a permission is missing, or the limit of queues is reached.
  if (!own) return;
  own->when_consuming([this, token, mark, publish, queue = own->state().queue] {
    if (handed_.find(token) == nullptr || context_.draining) return;
    const auto now = reactor::clock::now();
    for (auto each = expected_.begin(); each != expected_.end();) {
      each = now - each->second.published > kRestForgotten ? expected_.erase(each) : std::next(each);
    }
    expected_[mark] = {token, now};
    publish(queue);
  });
}

// A worker that stops must wait for the rest and acknowledge it. Otherwise its jobs, which have finished, run again.
bool running_rests::expects_rest() const noexcept {
  return std::any_of(expected_.begin(), expected_.end(), [now = reactor::clock::now()](const auto& each) {
    return now - each.second.published < kRestLate;
  });
}

void running_rests::take_over(const channel_ptr& from, const incoming& message) {
  const auto expected = expected_.extract(message.props.type);
  if (!expected) return from->acks().pass_on(message.tag);  // lost with a connection: its jobs do not run any more
  channel_ptr done = from;  // the channel whose delivery has ended, or whose message came back as a whole
  std::uint64_t tag = message.tag;
  if (deliveries::handed* const h = handed_.find(expected.mapped().token)) {
    h->from->sub().out().free_room(h->size);
    from->sub().out().take_room(h->size);
    std::swap(h->from, done);
    std::swap(h->tag, tag);
  }
  done->acks().finish(tag, [](bool) {});
  done->sub().out().fill();
  done->acks().plan_flush();
}

}  // namespace leveret::core::rabbitmq
