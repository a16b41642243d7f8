#include "transports/rabbitmq/consuming/consumer.hpp"

#include <algorithm>
#include <memory>
#include <unordered_map>
#include <unordered_set>

#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {

namespace {

// With more subscriptions, the healthy ones take turns at being checked, and are replaced more rarely in proportion. So
// an idle worker costs the broker the same, however many queues it has.
constexpr std::size_t kLooksAtOnce = 32;

}  // namespace

consumers::consumers(reactor& r, link& l, loop& to, operations& ops, const transport_limits& lim, random_source random,
                     consumer_writes writes)
    : context_{r, l, to, ops, lim, std::move(random), std::move(writes)} {
  link::user u;
  u.on_down = [this](const failure& why) {
    lost_at_ = reactor::clock::now();
    context_.warn("connection_lost", "RabbitMQ at " + why.text + "; connecting again");
  };
  u.on_up = [this] {
    if (const auto lost = std::exchange(lost_at_, std::nullopt)) {
      context_.warn("connection_restored",
                    "connected to RabbitMQ again after " + in_seconds(reactor::clock::now() - *lost));
    }
    for (const auto& [id, s] : std::unordered_map(subs_.by_id())) s->start();
  };
  u.is_stuck = [this] { return is_stuck(); };
  l.add(std::move(u));
}

void consumers::subscribe(subscription_id id, const std::string& queue, window w, subscriber events) {
  if (watch_ == 0) watch();
  if (is_ordered(queue)) members_.join(std::string(unordered_queue(queue)));
  subs_.add(id, queue, w, std::move(events));
}

void consumers::resize(subscription_id id, window w) {
  if (const auto s = subs_.find(id)) s->resize(w);
}

void consumers::pull(subscription_id id, const transport::done& then) {
  if (const auto s = subs_.find(id)) return s->pulls().pull(then);
  context_.events.post([then] { then({}); });
}

void consumers::unsubscribe(subscription_id id, std::function<void()> then) {
  if (const auto s = subs_.find(id)) return s->stop(std::move(then));
  then();
}

bool consumers::begin_settle(delivery_token token) {
  deliveries::handed* const h = handed_.find(token);
  return h != nullptr && !std::exchange(h->settling, true);
}

void consumers::give_up_settle(delivery_token token) {
  if (deliveries::handed* const h = handed_.find(token)) h->settling = false;
}

void consumers::after_cancel(delivery_token token, std::function<void()> then) {
  const deliveries::handed* const h = handed_.find(token);
  consumer_channel* const ch = h == nullptr ? nullptr : h->from->sub().current().get();
  // A cancel that may be put off waits for a full prefetch, which such messages help to reach.
  if (ch == nullptr || !ch->state().cancelling || !ch->sub().must_cancel()) return then();
  ch->after_cancel(std::move(then));
}

void consumers::finish(delivery_token token, small_function<void(bool)> then) {
  if (const auto h = handed_.remove(token)) return h->from->finish(h->tag, std::move(then));
  then(false);
}

void consumers::release(const std::vector<delivery_token>& tokens, std::function<void()> then) {
  for (const delivery_token token : tokens) {
    const deliveries::handed* const h = handed_.find(token);
    const channel_ptr from = h == nullptr ? nullptr : h->from;
    if (from && from->sub().must_note_release()) {
      ++noting_;
      return from->sub().before_release([this, tokens, then = std::move(then)] {
        --noting_;
        release(tokens, then);
      });
    }
    if (!from || !(from->state().holding || from->state().quieting)) continue;
    return from->release_later(tokens.size(), [this, tokens, then = std::move(then)] { release(tokens, then); });
  }
  std::unordered_set<channel_ptr> channels;
  for (const delivery_token token : tokens) {
    if (!begin_settle(token)) continue;
    if (const auto h = handed_.remove(token); h && h->from->release(h->tag)) channels.insert(h->from);
  }
  const auto left = std::make_shared<std::size_t>(channels.size() + 1);
  const auto one_done = [left, then = std::move(then)] {
    if (--*left == 0) then();
  };
  for (const channel_ptr& ch : channels) ch->acks().caught_up([one_done](bool) { one_done(); });
  one_done();
}

void consumers::watch() {
  watch_ = context_.io.after(context_.lim.heartbeat / 2, [this] {
    ++watched_;
    const std::size_t turns = (subs_.by_id().size() + kLooksAtOnce - 1) / kLooksAtOnce;
    for (const auto& [id, s] : std::unordered_map(subs_.by_id())) s->watch(watched_, turns);
    members_.rebalance();
    warn_of_long_jobs();
    watch();
  });
}

void consumers::warn_of_long_jobs() {
  const auto age = context_.lim.consumer_timeout * 2 / 3;
  for (const channel_ptr& ch : handed_.take_overdue(age)) {
    const std::string& queue = ch->sub().state().queue;
    const found_queue* const known = subs_.known(queue);
    const std::string remedy = remedy_for_long_jobs(context_.broker, queue, known == nullptr ? found_queue{} : *known);
    if (remedy.empty()) continue;
    std::string text = "a job of \"" + queue + "\" has run for " + in_seconds(age);
    text += "; by default RabbitMQ starts it again after " + in_seconds(context_.lim.consumer_timeout) + ": ";
    context_.warn("job_too_long", text + remedy);
  }
}

// Only if no queue is consumed and no job runs. The messages return when the connection is closed.
bool consumers::is_stuck() {
  const auto has_problem = [](const auto& each) { return !each.second->state().problem.empty(); };
  const auto& subs = subs_.by_id();
  const bool all = !subs.empty() && handed_.empty() && std::all_of(subs.begin(), subs.end(), has_problem);
  return std::exchange(all_had_problems_, all) && all;
}

std::string consumers::problem() const {
  for (const auto& each : subs_.by_id()) {
    const subscription_state& s = each.second->state();
    if (!s.problem.empty()) return "queue \"" + s.queue + "\" is not consumed: " + s.problem;
  }
  return {};
}

void consumers::drain() {
  context_.draining = true;
  context_.io.cancel(watch_);
  for (const auto& [id, s] : subs_.by_id()) s->cancel_retry();
  // Does not cancel, because closing the channel returns everything that is not settled.
  for (const channel_ptr& ch : std::unordered_set(subs_.channels())) ch->acks().flush();
}

bool consumers::idle() const noexcept {
  const auto is_idle = [](const channel_ptr& ch) { return ch->idle(); };
  return noting_ == 0 && !rests_.expects_rest() &&
         std::all_of(subs_.channels().begin(), subs_.channels().end(), is_idle);
}

void consumers::close() {
  const auto channels = subs_.channels();
  for (const channel_ptr& ch : channels) ch->abandon();
  for (const auto& [id, s] : std::unordered_map(subs_.by_id())) {
    s->out().post_batch();
    s->end({errc::closed, "the subscription of queue \"" + s->state().queue + "\" ended: closed"});
  }
  // Channels and subscriptions refer to each other.
  for (const channel_ptr& ch : channels) {
    ch->sub().forget(ch);
    ch->sub().out().drop_waiting();
  }
  handed_.clear();
}

}  // namespace leveret::core::rabbitmq
