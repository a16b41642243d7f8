#include <algorithm>
#include <utility>

#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "transports/rabbitmq/consuming/consumer_state.hpp"
#include "transports/rabbitmq/consuming/moderation.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::chrono::seconds kMaxHolding{1};
/// Acknowledgements in one frame. Fewer frames than this do not help the broker.
constexpr std::size_t kMaxAcks = 128;
/// Under load, a broker delivers a few messages at a time. When all of them have ended, more are on their way, so
/// acknowledging every small group would double the broker's work for each message.
constexpr std::chrono::milliseconds kAckPause{1};

/// Whether one more return could make a job dead or a suspect.
bool must_not_return(const incoming& m) {
  const auto is_count = [](const header& h) { return h.name == kHeaderCrashes; };
  const std::vector<header>& headers = m.props.headers;
  return m.redelivered || starts_once(headers) || std::any_of(headers.begin(), headers.end(), is_count);
}

}  // namespace

consumers::consumers(reactor& r, link& l, loop& to, operations& ops, const limits& lim, random_source random)
    : reactor_(r), link_(l), loop_(to), operations_(ops), limits_(lim), random_(std::move(random)) {
  link::user u;
  u.on_up = [this] { up(); };
  u.is_stuck = [this] { return is_stuck(); };
  link_.add(std::move(u));
}

consumers::~consumers() = default;

// ---- subscribing ----

void consumers::subscribe(subscription_id id, const std::string& queue, window w, subscriber events) {
  const auto s = std::make_shared<subscription>();
  s->id = id;
  s->queue = queue;
  s->ordered = is_ordered(queue);
  s->base = unordered_queue(queue);
  s->w = w;
  s->events = std::make_shared<subscriber>(std::move(events));
  subscriptions_.emplace(id, s);
  if (s->ordered) join(s->base);
  if (watch_ == 0) watch();
  link_.need();
  start(s);
}

void consumers::up() {
  const auto all = subscriptions_;
  for (const auto& entry : all) {
    if (!entry.second->starting && !entry.second->current) start(entry.second);
  }
}

void consumers::note(const std::string& queue, found_queue found) { known_[queue] = found; }

// First checks whether the queue exists, whether Leveret declared it (then it is declared again if it disappeared), and
// whether it counts deliveries.
void consumers::start(const std::shared_ptr<subscription>& s) {
  if (s->stopping || draining_) return;
  s->starting = true;
  s->waits_since = reactor::clock::now();
  const auto known = known_.find(s->queue);
  const bool again = known != known_.end() && known->second.ours;
  const std::int64_t expires = std::chrono::milliseconds(limits_.result_ttl).count();
  declare_queue(operations_, s->queue, expires, again, [this, s](found_queue found, maybe_failure why) {
    s->starting = false;
    if (s->stopping || draining_) return;
    if (why && why->code == errc::broker_unavailable) {
      tell_problem(*s, why->text);
      retry_later(s);
    } else if (why) {
      end(s, std::move(*why));
    } else {
      // A queue that was not declared through this transport is not declared again.
      const auto before = known_.find(s->queue);
      if (before != known_.end()) before->second = found;
      s->counts = s->counts || found.ours;
      if (!found.ours && before == known_.end()) known_[s->queue] = {false, found.classic};
      consume(s);
    }
  });
}

void consumers::retry_later(const std::shared_ptr<subscription>& s) {
  s->starting = true;
  s->timer = reactor_.after(full_jitter(s->failures++, limits_.reconnect_min, limits_.reconnect_max, random_),
                            [this, s] { start(s); });
}

void consumers::consume(const std::shared_ptr<subscription>& s) {
  connection* const c = link_.up();
  if (c == nullptr) return;  // `up` starts it again
  if (s->ordered && come_back(s)) return;
  const auto st = std::make_shared<stream>(*this, s, wanted_prefetch(*s));
  st->ch = c->open_channel(st);
  if (!st->ch) {
    tell_problem(*s, kNoChannel);
    retry_later(s);
    return;
  }
  s->current = st;
  streams_.insert(st);
  begin(st);
}

// Uses the stream's prefetch. RabbitMQ applies a channel's prefetch to consumers that start after it was set.
void consumers::begin(const std::shared_ptr<stream>& st) {
  const std::shared_ptr<subscription>& s = st->sub;
  ++st->begun;
  st->acks.begin_consumer();
  st->confirmed = false;
  amqp_basic_qos_t qos{};
  qos.prefetch_count = static_cast<std::uint16_t>(st->prefetch);
  st->ch->call(AMQP_BASIC_QOS_METHOD, &qos, nullptr);
  const std::string tag = st->consumer_tag();
  amqp_basic_consume_t consume{};
  consume.queue = as_bytes(s->queue);
  consume.consumer_tag = as_bytes(tag);
  s->waits_since = reactor::clock::now();
  st->ch->call(AMQP_BASIC_CONSUME_METHOD, &consume, [this, s, st](const call_result& r) {
    if (!r.done()) return;
    st->confirmed = true;
    s->failures = 0;
    tell_problem(*s, {});
    for (const auto& then : std::exchange(s->begun, {})) then(s->queue);
  });
}

void consumers::resize(subscription_id id, window w) {
  const auto found = subscriptions_.find(id);
  if (found == subscriptions_.end() || found->second->stopping) return;
  found->second->w = w;
  swap(found->second);
  hand_out(*found->second);
}

// Returns messages that were not delivered or were released. Waits until the rest of the stream is settled, or for a
// second, because each return is a separate command, and acknowledgements behind too many of them are held back
// (consumer_closing.cpp).
void consumers::give_back(const std::shared_ptr<stream>& st) {
  if (st->quieting || (!st->holding && st->releases.empty())) return;
  subscription& s = *st->sub;
  if (st->holding && !st->hurried) {
    const auto held_here =
        std::count_if(s.waiting.begin(), s.waiting.end(), [&](const held& h) { return h.from == st; });
    const std::size_t returning = static_cast<std::size_t>(held_here) + st->release_tokens;
    if (st->acks.out() > returning || st->acks.finished() > 0 || st->asking > 0) return;
  }
  if (std::exchange(st->holding, false)) return_held(s);
  st->release_tokens = 0;
  const auto releases = std::exchange(st->releases, {});
  for (const auto& release_now : releases) release_now();
}

void consumers::hand_over(const std::shared_ptr<subscription>& s) {
  const auto once = [&s](const held& h) {
    return s->ordered ? starts_once(h.message.props.headers) : must_not_return(h.message);
  };
  for (auto next = std::find_if(s->waiting.begin(), s->waiting.end(), once); next != s->waiting.end();
       next = std::find_if(s->waiting.begin(), s->waiting.end(), once)) {
    held h = std::move(*next);
    s->waiting.erase(next);
    hand_out(*s, h.from, std::move(h.message));
  }
  post_batch(s);
}

void consumers::return_held(subscription& s) {
  // Starts with the last one: RabbitMQ returns each message to its own place, and older versions put it in front.
  while (!s.waiting.empty()) {
    const held h = std::move(s.waiting.back());
    s.waiting.pop_back();
    h.from->acks.gone(h.message.tag);
    h.from->ch->requeue(h.message.tag);
  }
}

void consumers::unsubscribe(subscription_id id, std::function<void()> then) {
  const auto found = subscriptions_.find(id);
  if (found == subscriptions_.end()) {
    then();
    return;
  }
  const auto s = found->second;
  subscriptions_.erase(found);
  s->stopping = true;
  if (on_problem_) on_problem_();
  reactor_.cancel(s->timer);
  hand_over(s);  // before `then`
  if (s->ordered) {
    if (s->current) {
      leave(s->current, [then = std::move(then)](bool) { then(); });
    } else {
      then();
    }
    return;
  }
  for (const auto& open : streams_) {
    if (open->sub != s) continue;
    open->holding = true;
    reactor_.after(kMaxHolding, [this, open] {
      open->hurried = true;
      give_back(open);
    });
  }
  const auto st = s->current;
  if (st && st->cancelling) {  // the stream is being replaced
    st->after_cancel.push_back(std::move(then));
    return;
  }
  if (st && !s->swapping && st->ch->open()) {
    stop_stream(st, [this, s, st, then = std::move(then)](bool stopped) {
      if (stopped) {
        s->current = nullptr;
        retire(st);
      }
      then();
    });
    return;
  }
  if (st) give_back(st);
  then();
}

void consumers::end(const std::shared_ptr<subscription>& s, failure why) {
  subscriptions_.erase(s->id);
  s->stopping = true;
  if (on_problem_) on_problem_();
  loop_.post([events = s->events, why = std::move(why)] {
    if (events->on_ended) events->on_ended(why);
  });
}

// ---- deliveries ----

void consumers::arrived(const std::shared_ptr<stream>& st, incoming&& message) {
  st->acks.delivered();
  ++st->arrivals;
  const auto s = st->sub;
  if (s->running) {
    take_over(st, message);
    return;
  }
  if (draining_ || st->leaving) {  // the broker returns it when the channel closes
    if (st->leaving) st->unseen = std::move(message);
    return;
  }
  if (st->holding || (s->stopping && must_not_return(message))) {
    s->waiting.push_back({st, std::move(message)});
    if (must_not_return(s->waiting.back().message)) hand_over(s);
    return;
  }
  if (s->stopping) {
    st->acks.gone(message.tag);
    st->ch->requeue(message.tag);
    return;
  }
  const auto size = static_cast<double>(message.data.size());
  s->mean_size = s->sizes == 0 ? size : s->mean_size * 0.875 + size * 0.125;
  ++s->sizes;
  if (message.props.returns >= 0) s->counts = true;
  // The worker must know of each job that would be dead if the worker were killed (worker/sharing.cpp).
  const bool once = starts_once(message.props.headers);
  const bool at_risk = once && st->prefetch > 1;
  s->carries_once = s->carries_once || once;
  if (at_risk || (s->waiting.empty() && has_room(*s, message.data.size()))) {
    hand_out(*s, st, std::move(message));
  } else {
    s->waiting.push_back({st, std::move(message)});
    hand_out(*s);
  }
  judge_prefetch(*st);
}

bool consumers::has_room(const subscription& s, std::size_t size) const {
  // Waiting messages are returned when the cancel is confirmed.
  if (s.stopping || draining_ || (s.ordered && s.current && s.current->leaving)) return false;
  // The queue is paused. Messages that were on their way are still delivered, so that the worker can return them.
  return s.out == 0 || s.w.messages == 0 || (s.out < s.w.messages && s.out_bytes + size <= s.w.bytes);
}

void consumers::hand_out(subscription& s) {
  while (!s.waiting.empty() && has_room(s, s.waiting.front().message.data.size())) {
    held h = std::move(s.waiting.front());
    s.waiting.pop_front();
    hand_out(s, h.from, std::move(h.message));
  }
}

void consumers::hand_out(subscription& s, const std::shared_ptr<stream>& from, incoming&& message) {
  ++s.out;
  s.out_bytes += message.data.size();
  if (s.batch.empty()) s.batch.reserve(s.last_batch);
  s.batch.push_back(make_delivery(s, from, std::move(message)));
  if (s.batch_posted) return;
  s.batch_posted = true;
  const auto found = subscriptions_.find(s.id);
  if (found != subscriptions_.end()) {
    reactor_.at_round_end([this, keep = found->second] { post_batch(keep); });
  }
}

void consumers::post_batch(const std::shared_ptr<subscription>& s) {
  s->batch_posted = false;
  if (s->batch.empty()) return;
  s->last_batch = s->batch.size();
  loop_.post([events = s->events, batch = std::exchange(s->batch, {})]() mutable {
    for (delivery& d : batch) events->on_delivery(std::move(d));
  });
  // Each round wakes three threads, on processors that the broker needs. Messages that waited here came earlier, so
  // they do not mean that more will come.
  const auto& st = s->current;
  if (st != nullptr && st->consuming && s->waiting.empty() &&
      is_flood(s->last_batch, s->mean_size, st->acks.out() + st->acks.finished(), st->prefetch)) {
    reactor_.moderate(kModeration);
  }
}

delivery consumers::make_delivery(subscription& s, const std::shared_ptr<stream>& from, incoming&& message) {
  delivery d;
  d.token = ++last_token_;
  deliveries_.emplace(d.token, handed{from, message.tag, message.data.size(), false});
  properties& p = message.props;
  d.redelivered = message.redelivered;
  const auto known = known_.find(s.queue);
  const bool classic = known != known_.end() && known->second.classic;
  if (p.returns >= 0 || s.counts) {
    // Since 3.13 the headers are missing until there is something to count.
    d.returns = static_cast<std::int32_t>(std::clamp<std::int64_t>(p.returns, d.redelivered ? 1 : 0, INT32_MAX));
  } else {
    // The queue is not known to count, but a first delivery was never returned in any case.
    d.returns = classic || d.redelivered ? -1 : 0;
  }
  d.msg.id = p.message_id.empty() ? make_message_id(loop_.wall(), random_) : std::move(p.message_id);
  if (d.returns > 0 && !unseen_.empty()) {
    const auto unseen = unseen_.find(d.msg.id);
    if (unseen != unseen_.end()) d.returns = std::max(d.returns - unseen->second, 0);
  }
  d.msg.queue = s.queue;
  d.msg.data = std::move(message.data);
  d.msg.jobs = static_cast<std::uint32_t>(std::clamp<std::int64_t>(p.jobs, 0, UINT32_MAX));
  d.msg.due = p.due;
  d.msg.reply = std::move(p.reply_to);
  d.msg.headers = std::move(p.headers);
  return d;
}

// ---- settling ----

bool consumers::begin_settle(delivery_token token) {
  const auto found = deliveries_.find(token);
  if (found == deliveries_.end() || found->second.settling) return false;
  found->second.settling = true;
  return true;
}

void consumers::give_up_settle(delivery_token token) {
  const auto found = deliveries_.find(token);
  if (found != deliveries_.end()) found->second.settling = false;
}

void consumers::remove(std::unordered_map<delivery_token, handed>::iterator which) {
  subscription& s = *which->second.from->sub;
  --s.out;
  s.out_bytes -= which->second.size;
  deliveries_.erase(which);
}

void consumers::finish(delivery_token token, small_function<void(bool)> then) {
  const auto found = deliveries_.find(token);
  if (found == deliveries_.end()) {
    then(false);
    return;
  }
  const auto st = found->second.from;
  st->acks.finish(found->second.tag);
  st->waiting.push_back(std::move(then));
  remove(found);
  if (st->leaving) {
    cancel_and_leave(st);
    return;
  }
  hand_out(*st->sub);
  after_finish(st);
}

// Flushes now, at the end of the round, or within ack_flush. Many deliveries should share a frame, but an
// acknowledgement must not wait while the broker needs it to send more.
void consumers::after_finish(const std::shared_ptr<stream>& st) {
  if (st->flush_soon || st->quieting) return;
  const bool all_ended = st->acks.out() == 0;
  const std::size_t enough = std::clamp<std::size_t>(st->prefetch / 8, 1, kMaxAcks);
  const bool may_wait = !draining_ && st->consuming && !st->sub->stopping && st->acks.finished() < enough &&
                        !(all_ended && st->is_full());
  if (!may_wait || (all_ended && reactor::clock::now() - st->flushed >= kAckPause)) {
    st->flush_soon = true;
    reactor_.at_round_end([this, st] { flush(st); });
  } else if (all_ended && !st->pause_armed) {
    st->pause_armed = true;
    reactor_.after(kAckPause, [this, st] {
      st->pause_armed = false;
      flush(st);
    });
  } else if (!all_ended && !st->flush_armed) {
    st->flush_armed = true;
    reactor_.after(limits_.ack_flush, [this, st] {
      st->flush_armed = false;
      flush(st);
    });
  }
}

void consumers::flush(const std::shared_ptr<stream>& st) {
  st->flush_soon = false;
  if (st->quieting) return;  // the cancel flushes
  if (st->waiting.empty()) {
    retire(st);
    return;
  }
  st->flushed = reactor::clock::now();
  for (const ack_window::ack& a : st->acks.flush()) st->ch->ack(a.tag, a.multiple);
  st->last_ack = st->ch->settling_frames();
  const bool sent = st->ch->open();
  std::vector<small_function<void(bool)>> waiting;
  waiting.swap(st->waiting);
  if (sent &&
      (draining_ || st->sub->stopping || st->leaving)) {  // the channel may be closed as soon as this is answered
    caught_up(st, [told = std::make_shared<decltype(waiting)>(std::move(waiting))](bool) {
      for (const auto& then : *told) then(true);
    });
    return;
  }
  st->behind = true;
  for (const auto& then : waiting) then(sent);
  waiting.clear();
  if (st->waiting.empty()) st->waiting.swap(waiting);  // reuses the memory for the next ones
  retire(st);
}

void consumers::release(const std::vector<delivery_token>& tokens, std::function<void()> then) {
  for (const delivery_token token : tokens) {
    const auto found = deliveries_.find(token);
    if (found == deliveries_.end() || !(found->second.from->holding || found->second.from->quieting)) continue;
    const auto st = found->second.from;
    st->release_tokens += tokens.size();
    st->releases.emplace_back([this, tokens, then = std::move(then)] { release(tokens, then); });
    give_back(st);
    return;
  }
  std::unordered_set<std::shared_ptr<stream>> streams;
  for (const delivery_token token : tokens) {
    const auto found = deliveries_.find(token);
    if (found == deliveries_.end() || found->second.settling) continue;
    const auto st = found->second.from;
    if (st->leaving && keep_until_the_end(st)) {
      st->released = found->second.tag;
      remove(found);
      continue;
    }
    st->acks.gone(found->second.tag);
    st->ch->requeue(found->second.tag);
    remove(found);
    hand_out(*st->sub);
    streams.insert(st);
  }
  const auto left = std::make_shared<std::size_t>(streams.size() + 1);
  const auto one_done = [left, then = std::move(then)] {
    if (--*left == 0) then();
  };
  for (const auto& st : streams) {
    caught_up(st, [one_done](bool) { one_done(); });
  }
  one_done();
}

// ---- losing ----

// Another consumer now has everything that this stream delivered.
void consumers::lose_stream(const std::shared_ptr<stream>& st) {
  streams_.erase(st);
  subscription& s = *st->sub;
  if (unseen_.size() >= kMaxUnseen) unseen_.clear();
  for (const held& h : s.waiting) {
    if (h.from == st && !h.message.props.message_id.empty()) ++unseen_[h.message.props.message_id];
  }
  s.waiting.erase(std::remove_if(s.waiting.begin(), s.waiting.end(), [&](const held& h) { return h.from == st; }),
                  s.waiting.end());
  std::vector<delivery_token> lost;
  for (auto d = deliveries_.begin(); d != deliveries_.end();) {
    const auto next = std::next(d);
    if (d->second.from == st) {
      lost.push_back(d->first);
      remove(d);
    }
    d = next;
  }
  std::sort(lost.begin(), lost.end());
  std::vector<small_function<void(bool)>> waiting;
  waiting.swap(st->waiting);
  for (const auto& then : waiting) then(false);
  st->quieting = st->holding = false;
  const auto releases = std::exchange(st->releases, {});
  for (const auto& release_now : releases) release_now();
  end_leaving(st, false);
  hand_out(s);
  if (lost.empty()) return;
  // At the end of the round, so that it comes after the deliveries themselves if those are not posted yet.
  reactor_.at_round_end([this, events = s.events, lost = std::move(lost)] {
    loop_.post([events, lost] {
      if (events->on_lost) events->on_lost(lost);
    });
  });
}

void consumers::stream_ended(const std::shared_ptr<stream>& st, std::uint16_t code, const std::string& text) {
  const auto s = st->sub;
  lose_stream(st);
  st->ch->close();  // after a cancel it is still open
  if (s->current != st) return;
  s->current = nullptr;
  s->swapping = false;
  s->waits_since = reactor::clock::now();
  if (s->stopping || draining_) return;
  if (code == 0) return;  // the connection is lost, and `up` starts the stream again
  if (code == AMQP_ACCESS_REFUSED || code == AMQP_RESOURCE_LOCKED) {
    const std::string remedy = access_remedy(code, text, "read");
    end(s, {errc::refused, "cannot consume queue \"" + s->queue + "\": " + text + " (" + std::to_string(code) + ")" +
                               (remedy.empty() ? "" : "; " + remedy)});
    return;
  }
  tell_problem(*s, text);
  retry_later(s);
}

void consumers::drain() {
  draining_ = true;
  reactor_.cancel(watch_);
  for (const auto& entry : subscriptions_) reactor_.cancel(entry.second->timer);
  // Does not cancel, because closing the channel returns everything that is not settled.
  const auto streams = streams_;
  for (const auto& st : streams) flush(st);
}

bool consumers::idle() const noexcept {
  return !expects_rest() && std::all_of(streams_.begin(), streams_.end(), [](const auto& st) {
    return st->waiting.empty() && st->releases.empty() && st->asking == 0;
  });
}

void consumers::close() {
  const auto streams = streams_;
  for (const auto& st : streams) {
    std::vector<small_function<void(bool)>> waiting;
    waiting.swap(st->waiting);
    for (const auto& then : waiting) then(false);
    st->quieting = st->holding = false;
    const auto releases = std::exchange(st->releases, {});
    for (const auto& release_now : releases) release_now();
    end_leaving(st, false);
  }
  const auto all = subscriptions_;
  for (const auto& entry : all) {
    post_batch(entry.second);
    end(entry.second, {errc::closed, "the subscription of queue \"" + entry.second->queue + "\" ended: closed"});
  }
  // Streams and subscriptions refer to each other.
  for (const auto& st : streams) {
    st->sub->current = nullptr;
    st->sub->waiting.clear();
  }
  streams_.clear();
  deliveries_.clear();
}

}  // namespace leveret::core::rabbitmq
