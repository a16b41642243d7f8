/// Takes the messages of a subscription one by one with basic.get, for `window::starts_once`: docs/adr/0048.
///
/// Without a consumer, the broker does not announce messages. So this asks for the queue's count, which needs no disk,
/// and asks less often the longer the queue has been empty. A channel waits for the disk at each basic.get, so requests
/// that overlap get channels of their own.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <unordered_map>
#include <vector>

#include "transports/rabbitmq/consuming/context.hpp"

namespace leveret::core::rabbitmq {

class puller {
 public:
  puller(const consumer_context& context, subscription& of) : context_(context), of_(of) {}

  /// Call it when the subscription may have begun to pull, or has a new channel or window.
  void start();
  /// As `transport::pull`, and calls `then` on the loop.
  void pull(const transport::done& then);
  /// Calls `then` when no request is open any more, and lets its channels close.
  void stop(std::function<void()> then);
  /// The channel has ended.
  void forget(const channel_ptr& ch) { open_.erase(ch); }
  [[nodiscard]] bool uses(const channel_ptr& ch) const { return open_.count(ch) != 0; }
  /// Reports a queue that does not answer. Call it regularly.
  void watch();

 private:
  [[nodiscard]] bool may_pull() const;
  void look();
  void on_count(std::uint64_t ready);
  [[nodiscard]] channel_ptr choose_channel();
  void on_answer(const channel_ptr& ch, const call_result& answer, const transport::done& then);

  const consumer_context& context_;
  subscription& of_;
  std::unordered_map<channel_ptr, std::size_t> open_;  // its channels, and their requests without an answer
  std::size_t requests_ = 0;                           // on all of them, and on those that have ended
  std::function<void()> stopped_;
  reactor::timer_id timer_ = 0;
  reactor::clock::time_point last_ready_ = reactor::clock::now();  // when the queue last had a message
  reactor::clock::time_point looks_since_{};                       // zero while it does not wait for a count
};

}  // namespace leveret::core::rabbitmq
