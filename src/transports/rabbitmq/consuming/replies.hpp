/// Receives results by watching reply queues. Used on the I/O thread only. Watchers are called on the loop.
#pragma once

#include <chrono>
#include <functional>
#include <memory>
#include <string>
#include <unordered_map>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {

class replies {
 public:
  using done = std::function<void(maybe_failure)>;

  replies(reactor& r, link& l, loop& to, operations& ops, const transport_limits& lim, random_source random);

  /// Creates a reply address, which exists until this object is closed.
  void make(std::function<void(std::string, maybe_failure)> then);
  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then);
  void unwatch(const std::string& reply, const done& then);
  void close();

 private:
  struct watch_state;

  void declare(const std::string& name, done then);
  void up();
  void start(const std::shared_ptr<watch_state>& w);
  void answer(const std::shared_ptr<watch_state>& w, maybe_failure why);
  void give_up(const std::shared_ptr<watch_state>& w, failure why);
  void closed(const std::shared_ptr<watch_state>& w, std::uint16_t code, const std::string& text);
  void deliver(const std::shared_ptr<watch_state>& w, incoming message);

  reactor& reactor_;
  link& link_;
  loop& loop_;
  operations& operations_;
  const transport_limits limits_;
  const random_source random_;
  bool closing_ = false;
  std::unordered_map<std::string, std::shared_ptr<watch_state>> watches_;
  std::unordered_map<std::string, std::chrono::milliseconds> made_;  // and how long they exist without a consumer
  const reactor::clock::time_point since_ = reactor::clock::now();
};

}  // namespace leveret::core::rabbitmq
