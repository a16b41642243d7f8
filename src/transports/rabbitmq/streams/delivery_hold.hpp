/// Holds deliveries back while the cancellations are read after a lost connection. The broker may deliver a job before
/// the news that it was cancelled in the meantime. It also holds them while the facts cannot be read. Used on the loop
/// only, except for `guard`.
#pragma once

#include <deque>
#include <memory>

#include "transports/transport.hpp"

namespace leveret::core::rabbitmq {

class delivery_hold : public std::enable_shared_from_this<delivery_hold> {
 public:
  /// Returns events that pass through the hold to `events`.
  [[nodiscard]] subscriber guard(subscription_id id, subscriber events);
  void set_open(bool open);
  /// Passes on the deliveries of a subscription that ends, so that its consumer can return them.
  void let_through(subscription_id id);

 private:
  struct held {
    subscription_id subscription = 0;
    std::shared_ptr<const subscriber> to;
    delivery what;
  };

  void lose(const subscriber& to, std::vector<delivery_token> tokens);

  bool open_ = true;
  std::deque<held> held_;
};

}  // namespace leveret::core::rabbitmq
