// How many unsettled messages a stream may have, and how to change that number: with a new consumer.
#include <algorithm>
#include <utility>

#include "message/queue_names.hpp"
#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/consuming/consumer_state.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::uint32_t kMaxPrefetch = 65'535;
constexpr std::uint64_t kSizesBeforeJudging = 8;
constexpr std::chrono::milliseconds kQuietRound{20};
constexpr std::chrono::seconds kQuietAtMost{1};

}  // namespace

std::uint32_t consumers::most_prefetch(const subscription& s) {
  if (s.ordered) return 1;
  return std::clamp<std::uint32_t>(s.w.most != 0 ? s.w.most : s.w.messages, 1, kMaxPrefetch);
}

std::uint32_t consumers::wanted_prefetch(const subscription& s) const {
  std::uint64_t most = most_prefetch(s);
  if (s.sizes >= kSizesBeforeJudging) {
    const auto fits = static_cast<std::uint64_t>(static_cast<double>(s.w.bytes) / std::max(s.mean_size, 1.0));
    most = std::clamp<std::uint64_t>(fits, 1, most);
  } else {
    // The broker sends messages before the size of the first one is known. This limits them to twice the window's
    // bytes, even if all have the maximum size.
    const std::size_t largest = is_large_queue(s.queue) ? kMaxValueBytes : kSmallBytes;
    most = std::clamp<std::uint64_t>(2 * s.w.bytes / std::clamp<std::size_t>(limits_.max_message_bytes, 1, largest), 1,
                                     most);
  }
  return static_cast<std::uint32_t>(most);
}

void consumers::judge_prefetch(const stream& st) {
  const std::shared_ptr<subscription>& s = st.sub;
  if (s->current.get() != &st) return;
  // A larger prefetch is of no use until this one is full.
  if (s->put_off && (st.is_full() || s->w.messages == 0 || wanted_prefetch(*s) < st.prefetch)) return swap(s);
  if (s->put_off || s->sizes < kSizesBeforeJudging) return;
  // A new channel is worth it only for a large difference, or between some messages and the maximum for the window.
  const std::uint32_t wanted = wanted_prefetch(*s);
  const bool less = wanted < st.prefetch / 2;
  const bool more = wanted > st.prefetch && (wanted / 2 >= st.prefetch || wanted == most_prefetch(*s));
  if (less || more) swap(s);
}

// Changes the prefetch by starting a new consumer. While the window accepts no messages, there is none.
void consumers::swap(const std::shared_ptr<subscription>& s) {
  const auto st = s->current;
  if (!st) return;
  const bool paused = s->w.messages == 0;
  if (!st->consuming && !s->swapping) {
    if (!paused && !s->stopping && !draining_) go_on(st);
  } else if (paused || st->prefetch != wanted_prefetch(*s)) {
    renew(s, false);
  } else {
    s->put_off = false;
  }
}

// Uses the same channel, because closing it would require knowing that all its acknowledgements have arrived.
void consumers::go_on(const std::shared_ptr<stream>& st) {
  st->prefetch = wanted_prefetch(*st->sub);
  st->consuming = true;
  begin(st);
}

// `idle`: starts a new channel, which ends any problem of the old one.
void consumers::renew(const std::shared_ptr<subscription>& s, bool idle) {
  if (s->swapping || s->stopping || draining_ || !s->current) return;
  s->swapping = true;
  s->must_swap = idle;
  s->put_off = false;
  const auto old = s->current;
  if (s->ordered) {
    leave(old, [this, s](bool left) {
      if (!left) return;  // its channel has ended, and `stream_ended` does the rest
      s->swapping = false;
      if (!s->stopping && !draining_) consume(s);
    });
    return;
  }
  stop_stream(old, [this, s, old, idle](bool stopped) {
    if (!stopped) return;  // it was put off; or its channel has ended, and `stream_ended` does the rest
    s->swapping = false;
    const bool over = s->stopping || draining_;
    if (!over && s->w.messages == 0) return;  // until `swap`
    if (over || idle) {
      if (s->current == old) s->current = nullptr;
      retire(old);
      if (!over) consume(s);
      return;
    }
    go_on(old);
  });
}

// Cancels the consumer when no message is on its way. Calls `then(true)` when no delivery can come any more, or
// `then(false)` if the channel has ended or the cancel is put off.
void consumers::stop_stream(const std::shared_ptr<stream>& st, stopped then) {
  st->quieting = st->cancelling = true;
  await_quiet(st, std::move(then), reactor::clock::now() + kQuietAtMost);
}

// A pause in the arrivals proves nothing, because the broker may be late. So it is asked whether it has messages.
void consumers::await_quiet(const std::shared_ptr<stream>& st, stopped then, reactor::clock::time_point until) {
  subscription& s = *st->sub;
  const bool is_over = reactor::clock::now() >= until;
  if (st->is_full() || !st->consuming || !st->ch->open() || (is_over && s.must_cancel())) {
    return cancel(st, std::move(then));
  }
  if (is_over) {
    st->quieting = s.swapping = false;
    s.put_off = true;
    flush(st);
    give_back(st);
    end_cancel(st);
    return then(false);
  }
  reactor_.after(kQuietRound, [this, st, before = st->arrivals, until, then = std::move(then)] {
    if (st->is_full() || !st->ch->open()) return await_quiet(st, then, until);
    st->count([this, st, before, until, then](const call_result& r, const queue_counts& counts) {
      const bool is_quiet = !r.done() || (counts.messages == 0 && st->arrivals == before);
      await_quiet(st, then, is_quiet ? reactor::clock::time_point() : until);
    });
  });
}

void consumers::after_cancel(delivery_token token, std::function<void()> then) {
  const auto found = deliveries_.find(token);
  const stream* const st = found == deliveries_.end() ? nullptr : found->second.from->sub->current.get();
  // A cancel that may be put off waits for a full prefetch, which such messages help to reach.
  if (st == nullptr || !st->cancelling || !st->sub->must_cancel()) return then();
  st->sub->current->after_cancel.push_back(std::move(then));
}

void consumers::end_cancel(const std::shared_ptr<stream>& st) {
  st->cancelling = false;
  for (const auto& then : std::exchange(st->after_cancel, {})) then();
}

void consumers::cancel(const std::shared_ptr<stream>& st, stopped then) {
  const std::string tag = st->consumer_tag();
  amqp_basic_cancel_t method{};
  method.consumer_tag = as_bytes(tag);
  const std::uint64_t frames = st->ch->settling_frames();
  const bool full = st->is_full();
  st->ch->call(AMQP_BASIC_CANCEL_METHOD, &method,
               [this, st, frames, full, then = std::move(then)](const call_result& r) {
                 if (r.done() && std::exchange(st->consuming, false)) {
                   // A cancel waits for the broker's disk. Unless the prefetch was full, each earlier frame may still
                   // have caused a delivery, which the broker's channel returns with a new command.
                   st->passed_on = frames;
                   if (full) st->written = frames;
                 }
                 then(r.done());
                 end_cancel(st);
               });
  // Sent after the cancel on the same channel, so the broker delivers nothing in response.
  st->quieting = false;
  flush(st);
  give_back(st);
}

}  // namespace leveret::core::rabbitmq
