#include "transports/rabbitmq/consuming/subscription.hpp"

#include <algorithm>
#include <chrono>

#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {

void subscriptions::add(subscription_id id, const std::string& queue, window w, subscriber events,
                        subscription::receiver instead) {
  const subscription_state state{id, queue, w, is_ordered(queue)};
  const auto s = std::make_shared<subscription>(context_, *this, handed_, state, std::move(events), std::move(instead));
  by_id_.emplace(id, s);
  context_.broker.need();
  s->start();
}

void subscriptions::remove(subscription_id id) {
  by_id_.erase(id);
  problem_changed();
}

std::shared_ptr<subscription> subscriptions::find(subscription_id id) const {
  const auto found = by_id_.find(id);
  return found == by_id_.end() ? nullptr : found->second;
}

const found_queue* subscriptions::known(const std::string& queue) const {
  const auto found = known_.find(queue);
  return found == known_.end() ? nullptr : &found->second;
}

// ---- starting ----

void subscription::start() {
  if (!starting_ && !current_) check_queue();
}

// Checks whether the queue exists, whether Leveret declared it (then it is declared again if it disappeared), and
// whether it counts deliveries.
void subscription::check_queue() {
  if (is_over()) return;
  starting_ = true;
  waits_since_ = reactor::clock::now();
  const auto go_on = [this, keep = shared_from_this()](found_queue found, maybe_failure why) {
    starting_ = false;
    if (is_over()) return;
    if (why) return why->code == errc::broker_unavailable ? retry_later(why->text) : end(std::move(*why));
    // A queue that was not declared through this transport is not declared again.
    if (!found.ours || all_.known(is_.queue) != nullptr) all_.note(is_.queue, found);
    is_.counts = is_.counts || found.ours;
    if (!found.can_be_read) return check_queue();
    starting_ = true;
    context_.ops.unsaved().when_saved(is_.queue, [this, keep] {
      starting_ = false;
      if (!is_over()) consume();
    });
  };
  const found_queue* const known = all_.known(is_.queue);
  declare_options options;
  options.reply_expires_ms = std::chrono::milliseconds(context_.lim.result_ttl).count();
  options.create = known != nullptr && known->ours;
  // After a deletion, all its workers create it again.
  options.has_run = known != nullptr && known->can_be_read && failures_ == 0;
  declare_queue(context_.ops, is_.queue, options, go_on);
}

bool subscription::is_classic() const {
  const found_queue* const known = all_.known(is_.queue);
  return known != nullptr && known->classic;
}

void subscription::retry_later(const std::string& problem) {
  tell_problem(problem);
  starting_ = true;
  const auto pause = full_jitter(failures_++, context_.lim.reconnect_min, context_.lim.reconnect_max, context_.random);
  timer_ = context_.io.after(pause, [this, keep = shared_from_this()] { check_queue(); });
}

void subscription::consume() {
  if (context_.broker.up() == nullptr || is_away()) return;  // it is started again with the next connection, or window
  if (is_.ordered && come_back()) return;
  const channel_ptr ch = open_channel();
  if (!ch) return wait_for_channel();
  current_ = ch;
  is_.is_pulled() ? pulls_.start() : begin(ch);
}

channel_ptr subscription::open_channel() {
  auto ch = std::make_shared<consumer_channel>(context_, shared_from_this());
  if (!ch->open()) return nullptr;
  all_.add_channel(ch);
  return ch;
}

bool subscription::takes_fillers() const {
  const found_queue* const known = all_.known(is_.queue);
  return is_.w.starts_once && known != nullptr && known->ours;
}

std::size_t subscription::pulled_queues() const {
  const auto is_pulled = [](const auto& each) { return each.second->state().is_pulled(); };
  return static_cast<std::size_t>(std::count_if(all_.by_id().begin(), all_.by_id().end(), is_pulled));
}

void subscription::wait_for_channel() {
  if (!context_.broker.out_of_channels().empty()) return retry_later(context_.broker.out_of_channels());
  starting_ = true;
  timer_ = context_.io.after(kChannelPause, [this, keep = shared_from_this()] {
    starting_ = false;
    if (!is_over()) consume();
  });
}

// A consumer that has left without a cancel still has the queue's turn, so a new one would never get a message.
bool subscription::come_back() {
  const auto found = std::find_if(all_.channels().begin(), all_.channels().end(), [this](const channel_ptr& ch) {
    const subscription_state& old = ch->sub().state();
    return ch->state().leaving && !ch->state().cancelling && old.stopping && old.queue == is_.queue &&
           ch->wire().open();
  });
  if (found == all_.channels().end()) return false;
  const channel_ptr ch = current_ = *found;
  ch->sub().current_ = nullptr;
  tell_problem({});
  ch->come_back(shared_from_this());
  return true;
}

void subscription::begin(const channel_ptr& ch) {
  waits_since_ = reactor::clock::now();
  ch->begin(prefetch_.wanted(is_), [this, keep = shared_from_this()] { on_consuming(); });
}

void subscription::on_consuming() {
  failures_ = 0;
  tell_problem({});
  for (const auto& then : std::exchange(when_consuming_, {})) then();
}

void subscription::when_consuming(std::function<void()> then) {
  if (current_ && current_->state().confirmed) return then();
  when_consuming_.push_back(std::move(then));
}

// ---- consuming ----

void subscription::arrived(const channel_ptr& from, incoming&& message) {
  if (instead_) return instead_(from, message);
  if (!is_.ordered) return pass_on(from, std::move(message));
  unbegun_.clear();
  const properties& p = message.props;
  if (!starts_once(p.headers) || !is_unique_id(p.message_id)) return pass_on(from, std::move(message));
  const std::int64_t returns = std::max<std::int64_t>(p.returns, 0);
  const auto note = [&p](std::int64_t count) { return p.message_id + " " + std::to_string(count); };
  if (returns == 0) {
    if (!message.redelivered) unbegun_ = note(1);
    return pass_on(from, std::move(message));
  }
  const std::string now = note(returns);
  std::string next = note(returns + 1);
  auto go_on = [this, keep = shared_from_this(), from, held = std::make_shared<incoming>(std::move(message)),
                next = std::move(next)](bool is_unbegun) {
    --checking_;
    if (is_unbegun) {
      unbegun_ = next;
      held->props.returns = 0;
      held->redelivered = false;
    }
    if (from->wire().open()) pass_on(from, std::move(*held));
    if (const auto stopped = std::exchange(after_check_, nullptr)) stop_consumer(stopped);
  };
  ++checking_;
  context_.writes.is_unbegun(is_.queue, now, std::move(go_on));
}

void subscription::before_release(std::function<void()> then) {
  context_.writes.note_unbegun(is_.queue, std::exchange(unbegun_, {}), std::move(then));
}

void subscription::pass_on(const channel_ptr& from, incoming&& message) {
  if (context_.draining) return;  // the broker returns it when the channel closes
  if (is_.stopping) return out_.add_while_stopping(from, std::move(message));
  prefetch_.note_size(message.data.size());
  if (message.props.returns >= 0) is_.counts = true;
  const std::uint32_t prefetch = from->state().prefetch;
  const bool once = starts_once(message.props.headers);
  carries_once_ = carries_once_ || once;
  // The worker must know of each job that would be dead if the worker were killed (worker/intake/sharing.cpp).
  if (once && (prefetch > 1 || is_.is_pulled())) {
    out_.deliver(from, std::move(message));
  } else {
    out_.add(from, std::move(message));
  }
  if (from != current_ || is_.is_pulled()) return;
  if (is_.ordered) all_.ordered_arrived(*this);
  if (put_off_) {
    // A larger prefetch is of no use until this one is full.
    if (from->is_full() || is_.w.messages == 0 || prefetch_.wanted(is_) < prefetch) change_prefetch();
  } else if (prefetch_.is_worth_changing(is_, prefetch)) {
    change_prefetch();
  }
}

void subscription::resize(window w) {
  const bool was_away = is_away();
  is_.w = w;
  if (was_away && !is_away()) start();
  change_prefetch();
  out_.fill();
}

// While the window accepts no messages, or they are pulled, there is no consumer.
void subscription::change_prefetch() {
  const channel_ptr ch = current_;
  if (!ch) return;
  const bool paused = is_.w.messages == 0 || is_.is_pulled();
  if (!ch->state().consuming && !renewing_) {
    if (!is_over()) paused ? pulls_.start() : begin(ch);
  } else if (paused || ch->state().prefetch != prefetch_.wanted(is_)) {
    renew(false);
  } else {
    put_off_ = false;
  }
}

void subscription::renew(bool idle) {
  if (renewing_ || is_over() || !current_) return;
  renewing_ = true;
  must_renew_ = idle;
  put_off_ = false;
  const channel_ptr old = current_;
  if (is_.ordered) {
    return old->leave([this, keep = shared_from_this()](bool left) {
      if (!left) return;  // its channel has ended, and `lose` does the rest
      renewing_ = false;
      if (!is_over()) consume();
    });
  }
  old->stop([this, keep = shared_from_this(), old, idle](bool stopped) {
    if (!stopped) return;  // it was put off; or its channel has ended, and `lose` does the rest
    renewing_ = false;
    const bool over = is_over();
    if (!over && (is_.w.messages == 0 || is_.is_pulled())) return pulls_.start();  // no consumer until `resize`
    // Uses the same channel, because closing it would require knowing that all its acknowledgements have arrived.
    if (!over && !idle) return begin(old);
    if (current_ == old) current_ = nullptr;
    old->retire();
    if (!over) consume();
  });
}

void subscription::give_up_renewal(bool try_again) noexcept {
  renewing_ = false;
  put_off_ = try_again;
}

void subscription::watch(std::uint64_t round, std::size_t turns) {
  if (is_.stopping || renewing_ || is_away() || context_.broker.up() == nullptr) return;
  const channel_ptr ch = current_;
  const auto heartbeat = context_.lim.heartbeat;
  if (!is_.problem.empty() && reactor::clock::now() >= warns_again_) {
    warns_again_ = reactor::clock::now() + std::chrono::minutes(1);
    context_.warn("queue_not_consumed", "cannot consume queue \"" + is_.queue + "\": " + is_.problem + kWithoutLeader);
  }
  if (ch && is_.is_pulled()) return pulls_.watch();
  if (ch && ch->state().confirmed) return ch->watch().check(heartbeat, round, turns);
  const auto waited = reactor::clock::now() - waits_since_;
  if (waited > heartbeat && is_.problem.empty()) {
    tell_problem("the broker has not let it begin for " + in_seconds(waited));
  }
  if (ch && waited > 2 * heartbeat) {
    lose(ch, AMQP_INTERNAL_ERROR, "the broker did not answer basic.consume within " + in_seconds(waited));
  }
}

void subscription::tell_problem(const std::string& text) {
  if (std::exchange(is_.problem, text) != text) all_.problem_changed();
}

// ---- ending ----

void subscription::stop(std::function<void()> then) {
  is_.stopping = true;
  all_.remove(is_.id);
  cancel_retry();
  if (checking_ > 0) {
    after_check_ = std::move(then);
    return;
  }
  pulls_.stop([this, keep = shared_from_this(), then = std::move(then)] { stop_consumer(then); });
}

void subscription::stop_consumer(std::function<void()> then) {
  out_.hand_over();  // before `then`
  const channel_ptr ch = current_;
  if (is_.ordered) return ch ? ch->leave([then](bool) { then(); }) : then();
  for (const channel_ptr& open : all_.channels()) {
    if (&open->sub() == this) open->hold();
  }
  if (!ch) return then();
  if (ch->state().cancelling) return ch->after_cancel(std::move(then));  // the consumer is being replaced
  if (renewing_ || !ch->wire().open()) {
    ch->give_back();
    return then();
  }
  ch->stop([this, keep = shared_from_this(), ch, then = std::move(then)](bool stopped) {
    if (stopped) {
      current_ = nullptr;
      ch->retire();
    }
    then();
  });
}

void subscription::end(failure why) {
  is_.stopping = true;
  all_.remove(is_.id);
  context_.events.post([events = out_.events(), why = std::move(why)] {
    if (events->on_ended) events->on_ended(why);
  });
}

void subscription::forget(const channel_ptr& closed) {
  all_.remove_channel(closed);
  pulls_.forget(closed);
  if (current_ == closed) current_ = nullptr;
}

void subscription::lose(const channel_ptr& ch, std::uint16_t code, const std::string& text) {
  all_.remove_channel(ch);
  pulls_.forget(ch);
  out_.lose(ch);
  ch->wire().close();  // after a cancel it is still open
  if (current_ != ch) return;
  current_ = nullptr;
  renewing_ = false;
  waits_since_ = reactor::clock::now();
  if (is_over() || code == 0) return;  // 0: it is started again with the next connection
  if (code != AMQP_ACCESS_REFUSED && code != AMQP_RESOURCE_LOCKED) return retry_later(text);
  const std::string remedy = access_remedy(code, text, "read");
  end({errc::refused, "cannot consume queue \"" + is_.queue + "\": " + text + " (" + std::to_string(code) + ")" +
                          (remedy.empty() ? "" : "; " + remedy)});
}

}  // namespace leveret::core::rabbitmq
