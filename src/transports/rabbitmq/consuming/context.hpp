/// What the parts of `consumers` have in common. Used on the I/O thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {

class consumer_channel;
class subscription;  // NOLINT(bugprone-forward-declaration-namespace): the tests have a class of this name
using channel_ptr = std::shared_ptr<consumer_channel>;

/// What consumers need of the parts that write to the broker.
struct consumer_writes {
  /// Publishes so many fillers to a queue, and calls back when that has ended.
  std::function<void(const std::string& queue, std::size_t count, std::function<void()>)> fill;
  /// As in unbegun_notes.hpp.
  std::function<void(const std::string& queue, const std::string& note, std::function<void()>)> note_unbegun;
  std::function<void(const std::string& queue, const std::string& note, std::function<void(bool)>)> is_unbegun;
};

struct consumer_context {
  reactor& io;
  link& broker;
  loop& events;
  operations& ops;
  const transport_limits lim;
  const random_source random;
  const consumer_writes writes;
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

  [[nodiscard]] bool is_pulled() const noexcept { return w.starts_once && !ordered; }
};

}  // namespace leveret::core::rabbitmq
