#include "transports/rabbitmq/consuming/channel_watch.hpp"

#include <utility>

#include "transports/rabbitmq/consuming/subscription.hpp"

namespace leveret::core::rabbitmq {

namespace {

// After a consumer has started, another server's count may be outdated for a moment, so one check proves nothing.
constexpr int kLooksToMiss = 2;

// A consumer may be counted and still get no messages: if another program deletes a queue and immediately declares it
// again, RabbitMQ (3.10.8) consumes the new queue for the old channel, which silently drops the messages. So a channel
// without messages is replaced after a long time. Closing the old one returns the messages that it got.
constexpr int kHeartbeatsToRenew = 6;

}  // namespace

std::string in_seconds(reactor::clock::duration time) {
  return std::to_string(std::chrono::duration_cast<std::chrono::seconds>(time).count()) + " s";
}

void channel_watch::check(std::chrono::milliseconds heartbeat, std::uint64_t round, std::size_t turns) {
  const channel_state& is = of_.state();
  if (is.quieting || is.leaving || !is.consuming) return;
  subscription& s = of_.sub();
  const auto now = reactor::clock::now();
  if (looking_) {
    const auto waited = now - looked_;
    if (waited > heartbeat) s.tell_problem("its channel has not answered for " + in_seconds(waited));
    if (waited > 2 * heartbeat)
      of_.on_closed(AMQP_INTERNAL_ERROR, "its channel did not answer within " + in_seconds(waited));
    return;
  }
  if (std::exchange(arrivals_seen_, is.arrivals) != is.arrivals) {
    missed_ = 0;
    idle_since_ = now;
    return;
  }
  if (s.state().problem.empty() && (s.state().id + round) % turns != 0) return;
  const bool is_old = now - idle_since_ > static_cast<int>(turns) * kHeartbeatsToRenew * heartbeat;
  // The consumer of an ordered queue may wait for its turn for any length of time.
  if (!is_old || s.state().ordered || of_.acks().counts().out() > 0 || of_.acks().has_unsent()) return look();
  idle_since_ = now;
  s.renew(true);
}

void channel_watch::look() {
  looking_ = true;
  looked_ = reactor::clock::now();
  of_.count([this, ch = of_.shared_from_this()](const call_result& r, const queue_counts& found) {
    looking_ = false;
    subscription& s = of_.sub();
    if (!r.done() || s.current() != ch || s.state().stopping) return;  // the end of a channel has its own event
    if (found.consumers > 0) {
      missed_ = 0;
      s.tell_problem({});
    } else if (++missed_ < kLooksToMiss) {
      s.tell_problem("the broker counts no consumer of it");
    } else {
      of_.on_closed(AMQP_INTERNAL_ERROR, "the broker has forgotten its consumer");
    }
  });
}

}  // namespace leveret::core::rabbitmq
