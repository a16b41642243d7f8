#include "transports/with_store/sql/store_queues.hpp"

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <utility>

#include "base/faults.hpp"
#include "message/crashes.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::seconds kPollStore{1};
/// For messages that are published to the broker.
constexpr window kPublishWindow{256, 2u << 20};
/// After this time without a confirmation, another worker may try.
constexpr std::chrono::seconds kPublishPatience{30};
/// The outbox of replies is a source as long as there is any other.
constexpr subscription_id kOutboxSource = UINT64_MAX;

}  // namespace

void store_queues::follow(subscription_id id, const std::string& queue, window w, subscriber events) {
  const auto s = std::make_shared<source>(source{queue, w, std::move(events)});
  sources_.emplace(id, s);
  if (sources_.size() == 1 && sql_.broker.behaviour().reply_queues) {
    subscriber outbox{[this](const delivery& d) { sql_.replies.on_due(d); }, [](const auto&) {}, {}};
    sources_.emplace(kOutboxSource, std::make_shared<source>(source{kReplyOutbox, kPublishWindow, std::move(outbox)}));
  }
  if (!std::exchange(is_polling_, true)) return poll();
  sql_.owner.refresh(sql_.calls.guarded([this, s] { update(s); }));
}

void store_queues::resize(subscription_id id, window w) {
  const auto found = sources_.find(id);
  if (found == sources_.end()) return;
  found->second->wanted = w;
  if (found->second->subscription != 0) update(found->second);
}

void store_queues::unfollow(subscription_id id) {
  const auto ended = sources_.extract(id);
  if (!ended) return;
  ended.mapped()->is_followed = false;
  unsubscribe(*ended.mapped());
  if (sources_.size() == 1) unfollow(kOutboxSource);
}

void store_queues::unfollow_all() {
  while (!sources_.empty()) unfollow(sources_.begin()->first);
}

void store_queues::forward_cancellations(std::function<void(cancelled_job)> on_cancelled) {
  on_cancelled_ = std::move(on_cancelled);
}

bool store_queues::publishes(const std::string& queue) const { return is_ordered(queue) || !sql_.owner.is_own(); }

// The store's owner and the broker's health change without an event.
void store_queues::poll() {
  is_polling_ = !sources_.empty();
  if (!is_polling_) return;
  sql_.owner.refresh(sql_.calls.guarded([this] {
    if (sql_.owner.is_foreign() && warn_ && !std::exchange(has_warned_of_owner_, true)) {
      warn_("store_is_foreign",
            sql_.store.where() +
                " keeps the jobs of another virtual host, so this worker takes none from it; give "
                "this one a store of its own, or run leveret setup --take-store if the other one is gone");
    }
    for (const auto& each : sources_) {
      each.second->has_asked = false;
      update(each.second);
    }
    sql_.calls.events().after(kPollStore, sql_.calls.guarded([this] { poll(); }));
  }));
}

void store_queues::update(const source_ptr& s) {
  const bool may_read = s->queue == kReplyOutbox ? sql_.owner.hands_over() : sql_.owner.may_work();
  if (!s->is_followed || !may_read) return unsubscribe(*s);
  if (s->subscription != 0) {
    const window w = window_of(*s);
    if (w.messages != s->given.messages || w.bytes != s->given.bytes) sql_.store.resize(s->subscription, s->given = w);
  } else if (is_declared(s->queue)) {
    subscribe(s);
  } else if (!s->has_asked && !std::exchange(is_declaring_, true)) {
    s->has_asked = true;
    declare(s->queue, sql_.calls.guarded([this](const maybe_failure&) {
      is_declaring_ = false;
      for (const auto& each : sources_) update(each.second);
    }));
  }
}

void store_queues::declare(const std::string& queue, transport::done then) {
  sql_.store.declare(queue, [add = sql_.calls.guarded([this, queue] { declared_.insert(queue); }),
                             then = std::move(then)](const transport::declared&, const maybe_failure& why) {
    if (!why) add();
    then(why);
  });
}

// A worker that is cut off from the broker does not learn of pauses, so it leaves the store's jobs to others.
window store_queues::window_of(const source& s) const {
  if (sql_.broker.how_it_is().state == health_state::connecting) return {0, s.wanted.bytes};
  if (publishes(s.queue)) return kPublishWindow;
  const window& w = s.wanted;
  return {w.most == 0 ? w.messages : std::min(w.messages, w.most), std::max<std::uint64_t>(w.bytes / 2, 1)};
}

void store_queues::subscribe(const source_ptr& s) {
  if (on_cancelled_ && !std::exchange(watches_cancelled_, true)) {
    sql_.store.control().watch_cancelled(on_cancelled_, [](const maybe_failure&) {});
  }
  const auto id = std::make_shared<subscription_id>(0);
  subscriber own;
  own.on_delivery = sql_.calls.guarded([this, s, id](delivery d) {
    if (s->subscription != *id) return release(d.token);
    if (publishes(s->queue) && !d.refused) return publish(s, std::move(d));
    d.needs_new_ids = true;
    s->events.on_delivery(std::move(d));
  });
  own.on_lost = sql_.calls.guarded([this, s](std::vector<delivery_token> tokens) {
    if (!publishes(s->queue)) s->events.on_lost(std::move(tokens));
  });
  own.on_ended = sql_.calls.guarded([this, s, id](const failure&) {
    declared_.clear();                                // an idle queue is removed with all its parts
    if (s->subscription == *id) s->subscription = 0;  // until the next poll
  });
  s->given = window_of(*s);
  s->subscription = *id = sql_.store.subscribe(s->queue, s->given, std::move(own));
}

void store_queues::unsubscribe(source& s) {
  if (s.subscription != 0) sql_.store.unsubscribe(std::exchange(s.subscription, 0), [](const maybe_failure&) {});
}

void store_queues::publish(const source_ptr& s, delivery d) {
  loop& events = sql_.calls.events();
  // The broker would delay it again if this machine's clock is behind the store's.
  d.msg.due = std::min(d.msg.due, events.wall());
  // A worker that has died may have published it already.
  if (d.returns > 0 && d.msg.find_header(kHeaderBegun) == nullptr) d.msg.headers.push_back({kHeaderBegun, "1"});
  const auto then = [this, s, token = d.token, open = sql_.calls.begin()](const auto& outcomes) {
    const publish_outcome& outcome = outcomes.front();
    const bool had_failed = std::exchange(s->is_failing, outcome.status != publish_status::accepted);
    if (!s->is_failing) {
      faults::hit(faults::point::before_mark);
      return remove(token, open);
    }
    unsubscribe(*s);  // until the next poll
    release(token);
    if (outcome.why.code == errc::not_found) sql_.broker.declare(s->queue, [](const auto&, const maybe_failure&) {});
    if (had_failed || outcome.why.code == errc::closed || !warn_) return;
    warn_("jobs_stay_in_store", "cannot move jobs of \"" + s->queue + "\" from " + sql_.store.where() + " to " +
                                    sql_.broker.where() + ": " + outcome.why.text + "; tried again each second");
  };
  sql_.broker.publish({std::move(d.msg)}, events.now() + kPublishPatience, sql_.calls.guarded(then));
}

void store_queues::remove(delivery_token token, const open_calls::call& open) {
  settlement nothing;
  nothing.token = token;
  sql_.store.settle({std::move(nothing)}, sql_.calls.guarded([this, token, open](const auto& outcomes) {
    if (outcomes.front().status != settle_status::failed) return;
    sql_.calls.events().after(kPollStore, sql_.calls.guarded([this, token, open] { remove(token, open); }));
  }));
}

void store_queues::release(delivery_token token) {
  sql_.store.release({token}, [](const maybe_failure&) {});
}

}  // namespace leveret::core
