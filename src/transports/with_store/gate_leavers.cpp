#include "transports/with_store/gate_leavers.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core {

void gate_leavers::deliver(const receiver& to, delivery d) {
  const bool was_parked = d.msg.find_header(kHeaderPermit) != nullptr || d.msg.find_header(kHeaderSteps) != nullptr;
  if (!was_parked || !on_cancelled_) return to->on_delivery(std::move(d));
  held_.push_back({to, std::move(d), readings_ + 1});
  read();
}

// After a failure the jobs start, as in any worker that cannot read cancellations.
void gate_leavers::read() {
  if (reading_ || held_.empty() || store_ == nullptr) return;
  reading_ = true;
  store_->control().watch_cancelled(on_cancelled_,
                                    [self = shared_from_this(), done = ++readings_](const maybe_failure&) {
                                      self->reading_ = false;
                                      self->pass_on([done](const held& each) { return each.reading <= done; });
                                      self->read();
                                    });
}

void gate_leavers::pass_on(const std::function<bool(const held&)>& may_go) {
  std::vector<held> going;
  for (held& each : std::exchange(held_, {})) {
    may_go(each) ? going.push_back(std::move(each)) : held_.push_back(std::move(each));
  }
  for (held& each : going) each.to->on_delivery(std::move(each.what));
}

void gate_leavers::lose(const receiver& to, std::vector<delivery_token> tokens) {
  for (held& each : std::exchange(held_, {})) {
    const auto lost = std::find(tokens.begin(), tokens.end(), each.what.token);
    if (lost == tokens.end()) {
      held_.push_back(std::move(each));
    } else {
      tokens.erase(lost);
    }
  }
  if (to->on_lost && !tokens.empty()) to->on_lost(std::move(tokens));
}

void gate_leavers::let_through(const receiver& to) {
  pass_on([&to](const held& each) { return each.to == to; });
}

std::size_t gate_leavers::held_of(const std::string& queue) const {
  const auto is_of_it = [&queue](const held& each) { return each.what.msg.queue == queue; };
  return static_cast<std::size_t>(std::count_if(held_.begin(), held_.end(), is_of_it));
}

}  // namespace leveret::core
