/// What the parts of `consumers` have in common. Used on the I/O thread only.
#pragma once

#include <memory>
#include <string>
#include <utility>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {

class consumer_channel;
class subscription;  // NOLINT(bugprone-forward-declaration-namespace): the tests have a class of this name
using channel_ptr = std::shared_ptr<consumer_channel>;

struct consumer_context {
  reactor& io;
  link& broker;
  loop& events;
  operations& ops;
  const transport_limits lim;
  const random_source random;
  bool draining = false;

  /// Adds a line to a worker's log.
  void warn(const char* event, std::string text) const {
    if (lim.warn && !draining) events.post([to = lim.warn, event, text = std::move(text)] { to(event, text); });
  }
};

/// What a subscription lets its parts read.
struct subscription_state {
  subscription_id id = 0;
  std::string queue;
  window w;
  bool ordered = false;
  bool stopping = false;     ///< unsubscribed
  bool counts = false;       ///< the queue counts deliveries
  std::string problem = {};  ///< why it does not consume; empty: it does, or has just started
};

}  // namespace leveret::core::rabbitmq
