#include "transports/rabbitmq/operations/queue_counts.hpp"

#include <algorithm>
#include <memory>
#include <utility>

#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

// An answer after this time may be made up. The broker waits for 250 ms.
constexpr std::chrono::milliseconds kMadeUp{200};
// An answer that takes this much longer than the measured way may be made up. It is less than 250 ms, because a busy
// machine may have measured a longer way.
constexpr std::chrono::milliseconds kBehindWay{100};
constexpr int kWays = 5;

struct question {
  ask_broker ask;
  std::string queue;
  on_counts then;
  reactor::clock::time_point asked;
  /// The shortest measured time for an answer.
  reactor::clock::duration way = reactor::clock::duration::max();
};
using question_ptr = std::shared_ptr<question>;

void ask_queue(const question_ptr& q);

/// Measures the way with requests that the broker answers without the queue's leader, several times, and uses the
/// shortest. channel.flow with active=true changes nothing and needs no permission. A request for an exchange needs one
/// since 4.2.6.
void measure_way(const question_ptr& q, int times) {
  if (times == 0) {
    ask_queue(q);
    return;
  }
  amqp_channel_flow_t flow{};
  flow.active = 1;
  q->asked = reactor::clock::now();
  q->ask(AMQP_CHANNEL_FLOW_METHOD, &flow, [q, times](const call_result& r) {
    if (!r.done()) {
      q->then(r, {});
      return;
    }
    q->way = std::min(q->way, reactor::clock::now() - q->asked);
    measure_way(q, times - 1);
  });
}

void ask_queue(const question_ptr& q) {
  declaration d = declaration::passive(q->queue);
  q->asked = reactor::clock::now();
  q->ask(AMQP_QUEUE_DECLARE_METHOD, d.method(), [q](const call_result& r) {
    if (!r.done()) {
      q->then(r, {});
      return;
    }
    const queue_counts found = counts_of(r);
    const auto took = reactor::clock::now() - q->asked;
    const bool measured = q->way != reactor::clock::duration::max();
    const bool soon = took < kMadeUp || (measured && took < q->way + kBehindWay);
    if (found.any() || soon) {
      q->then(r, found);
      return;
    }
    measure_way(q, measured ? 1 : kWays);
  });
}

}  // namespace

queue_counts counts_of(const call_result& declared) {
  if (!declared.done()) return {};
  const auto& ok = *static_cast<const amqp_queue_declare_ok_t*>(declared.method->decoded);
  return {ok.message_count, ok.consumer_count};
}

void ask_counts(const ask_broker& ask, const std::string& queue, on_counts then) {
  ask_queue(std::make_shared<question>(question{ask, queue, std::move(then), {}, reactor::clock::duration::max()}));
}

}  // namespace leveret::core::rabbitmq
