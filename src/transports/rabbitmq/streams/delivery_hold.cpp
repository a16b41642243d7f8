#include "transports/rabbitmq/streams/delivery_hold.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core::rabbitmq {

subscriber delivery_hold::guard(subscription_id id, subscriber events) {
  const auto self = shared_from_this();
  const auto to = std::make_shared<const subscriber>(std::move(events));
  subscriber guarded;
  guarded.on_delivery = [self, id, to](delivery d) {
    if (self->open_) return to->on_delivery(std::move(d));
    self->held_.push_back({id, to, std::move(d)});
  };
  guarded.on_lost = [self, to](std::vector<delivery_token> tokens) { self->lose(*to, std::move(tokens)); };
  guarded.on_ended = to->on_ended;
  guarded.on_ready = [self, to](std::uint64_t messages) {
    if (self->open_ && to->on_ready) to->on_ready(messages);
  };
  return guarded;
}

void delivery_hold::set_open(bool open) {
  open_ = open;
  if (!open) return;
  for (held& each : std::exchange(held_, {})) each.to->on_delivery(std::move(each.what));
}

void delivery_hold::let_through(subscription_id id) {
  for (held& each : std::exchange(held_, {})) {
    if (each.subscription == id) {
      each.to->on_delivery(std::move(each.what));
    } else {
      held_.push_back(std::move(each));
    }
  }
}

// The consumer learns nothing of a delivery that it has never seen.
void delivery_hold::lose(const subscriber& to, std::vector<delivery_token> tokens) {
  for (held& each : std::exchange(held_, {})) {
    const auto lost = std::find(tokens.begin(), tokens.end(), each.what.token);
    if (lost == tokens.end()) {
      held_.push_back(std::move(each));
    } else {
      tokens.erase(lost);
    }
  }
  if (to.on_lost && !tokens.empty()) to.on_lost(std::move(tokens));
}

}  // namespace leveret::core::rabbitmq
