#include "transports/with_store/store_relay.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

#include "base/faults.hpp"
#include "message/crashes.hpp"

namespace leveret::core {
namespace {

/// What is in memory for each queue.
constexpr window kRelayWindow{256, 2u << 20};
constexpr std::chrono::seconds kRelayPause{1};
/// After this time without a confirmation, another worker may try.
constexpr std::chrono::seconds kRelayPatience{30};

}  // namespace

store_relay::store_relay(transport& broker, transport& store, loop& l, const transport_limits& lim)
    : broker_(broker), store_(store), loop_(l), warn_(lim.warn) {}

// Timers and answers may come after the transports are gone.
template <class F>
auto store_relay::guarded(F call) {
  return [self = shared_from_this(), call = std::move(call)](auto&&... arguments) {
    if (!self->abandoned_) call(std::forward<decltype(arguments)>(arguments)...);
  };
}

void store_relay::follow(subscription_id id, const std::string& queue) {
  route_ptr& r = routes_[queue];
  if (!r) r = std::make_shared<route>();
  r->queue = queue;
  ++r->followers;
  followed_.emplace(id, r);
  subscribe(r);
  if (!looking_) look();
}

void store_relay::unfollow(subscription_id id) {
  const auto ended = followed_.extract(id);
  if (ended && --ended.mapped()->followers == 0) unsubscribe(*ended.mapped());
}

void store_relay::found(const std::string& queue) {
  if (!in_store_.insert(queue).second) return;
  if (const auto r = routes_.find(queue); r != routes_.end()) subscribe(r->second);
}

void store_relay::look() {
  looking_ = !stopping_ && !followed_.empty();
  if (!looking_) return;
  const auto go_on = [this] {
    for (const auto& [queue, r] : routes_) subscribe(r);
    loop_.after(kRelayPause, guarded([this] { look(); }));
  };
  const auto is_known = [this](const auto& each) { return in_store_.count(each.second->queue) != 0; };
  if (std::all_of(followed_.begin(), followed_.end(), is_known)) return go_on();
  store_.glance("", guarded([this, go_on](const std::vector<queue_stats>& all, const maybe_failure& why) {
                  has_looked_ = !why;
                  for (const queue_stats& each : all) in_store_.insert(each.queue);
                  go_on();
                }));
}

void store_relay::subscribe(const route_ptr& r) {
  if (stopping_ || r->followers == 0 || r->subscription != 0 || in_store_.count(r->queue) == 0) return;
  // A worker that is cut off from the broker leaves the messages to others.
  if (r->failing && broker_.how_it_is().state != health_state::connected) return;
  subscriber events;
  events.on_delivery = guarded(
      [this, r, round = r->round](delivery d) { round == r->round ? take(r, std::move(d)) : release({d.token}); });
  events.on_lost = [r](const std::vector<delivery_token>& tokens) {
    const auto is_lost = [&tokens](const delivery& d) {
      return std::find(tokens.begin(), tokens.end(), d.token) != tokens.end();
    };
    r->waiting.erase(std::remove_if(r->waiting.begin(), r->waiting.end(), is_lost), r->waiting.end());
  };
  events.on_ended = guarded([this, r, round = r->round](const failure& why) {
    if (round != r->round) return;
    if (why.code == errc::not_found) in_store_.erase(r->queue);
    fail(*r, why);
  });
  r->subscription = store_.subscribe(r->queue, kRelayWindow, std::move(events));
}

void store_relay::unsubscribe(route& r) {
  if (r.subscription == 0) return;
  ++r.round;
  store_.unsubscribe(std::exchange(r.subscription, 0), [](const maybe_failure&) {});
  std::vector<delivery_token> tokens;
  for (const delivery& d : std::exchange(r.waiting, {})) tokens.push_back(d.token);
  release(std::move(tokens));
}

void store_relay::take(const route_ptr& r, delivery d) {
  // The broker would delay it again if this machine's clock is behind the store's.
  d.msg.due = std::min(d.msg.due, loop_.wall());
  // A worker that has died may have published it already.
  if (d.returns > 0 && d.msg.find_header(kHeaderBegun) == nullptr) d.msg.headers.push_back({kHeaderBegun, "1"});
  // Posted, so that deliveries that come together are published together.
  if (r->waiting.empty()) loop_.post(guarded([this, r] { publish(r); }));
  r->waiting.push_back(std::move(d));
}

// One batch of a queue at a time, so that none overtakes a batch that is refused.
void store_relay::publish(const route_ptr& r) {
  if (r->publishing || r->waiting.empty()) return;
  std::vector<delivery_token> tokens;
  std::vector<message> messages;
  for (delivery& d : std::exchange(r->waiting, {})) {
    tokens.push_back(d.token);
    messages.push_back(std::move(d.msg));
  }
  r->publishing = true;
  ++open_;
  broker_.publish(std::move(messages), loop_.now() + kRelayPatience,
                  guarded([this, r, tokens = std::move(tokens)](const std::vector<publish_outcome>& outcomes) {
                    published(r, tokens, outcomes);
                  }));
}

void store_relay::published(const route_ptr& r, const std::vector<delivery_token>& tokens,
                            const std::vector<publish_outcome>& outcomes) {
  r->publishing = false;
  std::vector<delivery_token> confirmed;
  std::vector<delivery_token> others;
  const failure* why = nullptr;
  for (std::size_t i = 0; i < outcomes.size(); ++i) {
    const bool accepted = outcomes[i].status == publish_status::accepted;
    (accepted ? confirmed : others).push_back(tokens[i]);
    if (!accepted) why = &outcomes[i].why;
  }
  if (!confirmed.empty()) faults::hit(faults::point::before_mark);
  if (why == nullptr) {
    r->failing = false;
    publish(r);
  } else {
    fail(*r, *why);
    release(std::move(others));
    if (why->code == errc::not_found) broker_.declare(r->queue, [](transport::declared, const maybe_failure&) {});
  }
  settle(std::move(confirmed));
}

void store_relay::settle(std::vector<delivery_token> tokens) {
  if (tokens.empty()) return end_work();
  std::vector<settlement> all(tokens.size());
  for (std::size_t i = 0; i < tokens.size(); ++i) all[i].token = tokens[i];
  store_.settle(std::move(all),
                guarded([this, tokens = std::move(tokens)](const std::vector<settle_outcome>& outcomes) {
                  std::vector<delivery_token> again;
                  for (std::size_t i = 0; i < outcomes.size(); ++i) {
                    if (outcomes[i].status == settle_status::failed) again.push_back(tokens[i]);
                  }
                  if (again.empty()) return end_work();
                  loop_.after(kRelayPause, guarded([this, again] { settle(again); }));
                }));
}

void store_relay::release(std::vector<delivery_token> tokens) {
  if (!tokens.empty()) store_.release(std::move(tokens), [](const maybe_failure&) {});
}

// The next look subscribes again.
void store_relay::fail(route& r, const failure& why) {
  unsubscribe(r);
  if (std::exchange(r.failing, true) || why.code == errc::closed || !warn_) return;
  warn_("jobs_stay_in_store", "cannot move jobs of \"" + r.queue + "\" from " + store_.where() + " to " +
                                  broker_.where() + ": " + why.text + "; tried again each second");
}

void store_relay::end_work() {
  if (--open_ == 0 && stopped_) std::exchange(stopped_, nullptr)();
}

void store_relay::stop(std::function<void()> then) {
  stopping_ = true;
  stopped_ = std::move(then);
  for (const auto& [queue, r] : routes_) unsubscribe(*r);
  ++open_;
  end_work();
}

void store_relay::abandon() { abandoned_ = stopping_ = true; }

}  // namespace leveret::core
