/// Subscriptions: deliveries and their acknowledgements. Used on the I/O thread only. Subscribers are called on the
/// loop.
///
/// A `subscription` consumes on a `consumer_channel`. Messages pass its `delivery_window`, are in `deliveries` until
/// they are settled, and then go to their channel's `acknowledger`.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "transports/rabbitmq/consuming/ordered_members.hpp"
#include "transports/rabbitmq/consuming/running_rests.hpp"

namespace leveret::core::rabbitmq {

class consumers {
 public:
  consumers(reactor& r, link& l, loop& to, operations& ops, const transport_limits& lim, random_source random,
            consumer_writes writes);

  void subscribe(subscription_id id, const std::string& queue, window w, subscriber events);
  void resize(subscription_id id, window w);
  void pull(subscription_id id, const transport::done& then);
  void unsubscribe(subscription_id id, std::function<void()> then);

  /// Records that the queue was declared, and whether to declare it again if it disappears.
  void note(const std::string& queue, found_queue found) { subs_.note(queue, found); }
  /// Call this before declaring `queue`. If it is an ordered queue, declares the queue that counts its consumers.
  /// Always calls `then`.
  void make_members(const std::string& queue, std::function<void()> then) { members_.declare(queue, std::move(then)); }

  /// Marks a delivery as being settled. Returns false if this transport does not have it any more, or if it was
  /// settled.
  [[nodiscard]] bool begin_settle(delivery_token token);
  /// The delivery was not settled after all.
  void give_up_settle(delivery_token token);
  /// Calls `then` when a message that is published now cannot cross the cancel of the delivery's consumer.
  void after_cancel(delivery_token token, std::function<void()> then);
  [[nodiscard]] bool holds(delivery_token token) { return handed_.find(token) != nullptr; }
  /// Moves the running jobs of a delivery to a smaller message of type `mark`, if possible: calls `publish` with the
  /// queue for it.
  void replace(delivery_token token, const std::string& mark, const std::function<void(const std::string&)>& publish) {
    rests_.replace(token, mark, publish);
  }
  /// Acknowledges a delivery. Calls `then(true)` when the acknowledgement is sent, and `then(false)` if the delivery
  /// was lost before.
  void finish(delivery_token token, small_function<void(bool)> then);
  /// Returns deliveries to their queue. Calls `then` when the broker has taken them, or when the connection is lost,
  /// which has the same effect.
  void release(const std::vector<delivery_token>& tokens, std::function<void()> then);

  /// Why a subscription does not consume although it should. Empty if all consume, or have just started.
  [[nodiscard]] std::string problem() const;
  /// Calls `then` whenever `problem` may have changed.
  void on_problem(std::function<void()> then) { subs_.on_problem(std::move(then)); }

  /// Stops receiving, and sends acknowledgements without delay. `close` returns what is not settled.
  void drain();
  /// Whether no acknowledgement or return is waiting, and no message of `replace` is on its way.
  [[nodiscard]] bool idle() const noexcept;
  void close();

 private:
  void watch();
  void warn_of_long_jobs();
  [[nodiscard]] bool is_stuck();

  consumer_context context_;
  deliveries handed_{context_};
  subscriptions subs_{context_, handed_};
  ordered_members members_{context_, subs_};
  running_rests rests_{context_, subs_, handed_};
  std::optional<reactor::clock::time_point> lost_at_;  // of the connection, while there is none
  std::size_t noting_ = 0;                             // releases that wait for their notes
  reactor::timer_id watch_ = 0;
  std::uint64_t watched_ = 0;      // how often its timer has fired
  bool all_had_problems_ = false;  // at the link's last check
};

}  // namespace leveret::core::rabbitmq
