/// Notices that a dead queue drops its oldest jobs, as it does under a policy with max-length. AMQP shows no policies,
/// so this counts the queue before and after a worker adds to it. A loss leads to a warning and to a fact, for
/// python/leveret/_admin/queues/losses.py. Used on the I/O thread only.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/facts.hpp"

namespace leveret::core::rabbitmq {

class dead_losses {
 public:
  using reply = std::function<void(std::vector<settle_outcome>)>;

  dead_losses(reactor& r, operations& ops, sender& s, control& c, stream_facts& f, const loop& l)
      : reactor_(r), operations_(ops), sender_(s), control_(c), facts_(f), loop_(l) {}

  /// As sender::settle. Settlements keep their order, also when they wait for a count.
  void settle(std::vector<settlement> settlements, reply then);
  /// Settles what waits for a count.
  void flush();

 private:
  using time = reactor::clock::time_point;
  struct call {
    std::vector<settlement> settlements;
    reply then;
  };

  void begin_sample(std::string dead);
  void pass_on(call c);
  void compare();
  /// `then` gets nullopt if the number is unknown, or a program has some of the messages.
  void count(std::function<void(std::optional<std::uint64_t>)> then);
  void tell(std::uint64_t messages);

  reactor& reactor_;
  operations& operations_;
  sender& sender_;
  control& control_;
  stream_facts& facts_;
  const loop& loop_;
  std::vector<call> waiting_;
  std::map<std::string, time> told_;  // by dead queue

  // One dead queue at a time is watched, for a few seconds.
  std::uint64_t sample_ = 0;
  std::string dead_;
  time until_;
  std::optional<std::uint64_t> before_;
  std::uint64_t added_ = 0;  // at least this many messages were stored since `before_`
  bool counting_ = false;
};

}  // namespace leveret::core::rabbitmq
