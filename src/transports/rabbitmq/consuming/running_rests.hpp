/// The rest of a slow message, after its waiting jobs went to other workers.
///
/// A message cannot be changed on RabbitMQ. So its running jobs are published as a new message, to a queue that only
/// this worker consumes. When the worker receives the new message, it acknowledges the old one, and the delivery
/// continues as that of the new message. If the worker dies, the new message returns to its queue. There it has
/// expired, so the broker immediately sends it to the jobs' own queue.
///
/// Each step may fail. Until the old message is acknowledged, all its jobs return after a crash.
#pragma once

#include <functional>
#include <map>
#include <string>
#include <unordered_map>

#include "transports/rabbitmq/consuming/subscription.hpp"

namespace leveret::core::rabbitmq {

class running_rests {
 public:
  running_rests(const consumer_context& context, subscriptions& subs, deliveries& handed)
      : context_(context), subs_(subs), handed_(handed) {}

  /// As in `consumers`.
  void replace(delivery_token token, const std::string& mark, const std::function<void(const std::string&)>& publish);
  [[nodiscard]] bool expects_rest() const noexcept;

 private:
  struct rest {
    delivery_token token;
    reactor::clock::time_point published;
  };

  void take_over(const channel_ptr& from, const incoming& message);

  const consumer_context& context_;
  subscriptions& subs_;
  deliveries& handed_;
  std::map<std::string, subscription_id> running_;  // this worker's queues, by the jobs' queue
  std::unordered_map<std::string, rest> expected_;  // by the mark of the message
};

}  // namespace leveret::core::rabbitmq
