/// Finds a consumer that gets no messages although it should, reports it through the transport's health, and replaces
/// it. It looks like an idle one, so its own channel asks how many consumers the queue has.
///
/// Known causes: the broker's process for a channel ended silently; a queue forgot its consumer (after network
/// partitions, rabbitmq-server had several such bugs); basic.consume for a queue without a leader is never answered. If
/// a whole connection is silent, its heartbeat detects that.
#pragma once

#include <chrono>
#include <string>

#include "transports/rabbitmq/consuming/context.hpp"

namespace leveret::core::rabbitmq {

class channel_watch {
 public:
  explicit channel_watch(consumer_channel& of) : of_(of) {}

  /// Call this twice per heartbeat interval. `round` counts the calls. A healthy consumer asks in one of `turns`
  /// rounds.
  void check(std::chrono::milliseconds heartbeat, std::uint64_t round, std::size_t turns);

 private:
  void look();

  consumer_channel& of_;
  bool looking_ = false;  // a check is running, since:
  reactor::clock::time_point looked_;
  std::uint64_t arrivals_seen_ = 0;
  reactor::clock::time_point idle_since_ = reactor::clock::now();
  int missed_ = 0;  // checks in a row that found no consumer
};

[[nodiscard]] std::string in_seconds(reactor::clock::duration time);

}  // namespace leveret::core::rabbitmq
