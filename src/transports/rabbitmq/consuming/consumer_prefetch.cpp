// How many unsettled messages a stream may have, and how to change that number: with a new consumer.
#include <algorithm>
#include <utility>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/consuming/consumer_state.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::uint32_t kMaxPrefetch = 65'535;
constexpr std::uint64_t kSizesBeforeJudging = 8;
constexpr std::chrono::milliseconds kQuietRound{20};
constexpr int kQuietRounds = 25;  // a queue that never becomes quiet is cancelled after half a second anyway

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
    most = std::clamp<std::uint64_t>(2 * s.w.bytes / std::max<std::size_t>(limits_.max_message_bytes, 1), 1, most);
  }
  return static_cast<std::uint32_t>(most);
}

void consumers::judge_prefetch(const stream& st) {
  const std::shared_ptr<subscription>& s = st.sub;
  if (s->sizes < kSizesBeforeJudging || s->current.get() != &st) return;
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
    if (!stopped) return;  // its channel has ended, and `stream_ended` does the rest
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
// `then(false)` if the channel has ended. A delivery that crosses the cancel crashes the channel before RabbitMQ
// 3.10.9. Later versions return it to the queue, where the next consumer would get it behind its successors.
void consumers::stop_stream(const std::shared_ptr<stream>& st, stopped then) {
  st->quieting = true;
  await_quiet(st, std::move(then), kQuietRounds);
}

void consumers::await_quiet(const std::shared_ptr<stream>& st, stopped then, int rounds) {
  if (st->is_full() || rounds == 0 || !st->ch->open()) {
    cancel(st, std::move(then));
    return;
  }
  reactor_.after(kQuietRound, [this, st, before = st->arrivals, rounds, then = std::move(then)]() mutable {
    await_quiet(st, std::move(then), st->arrivals == before ? 0 : rounds - 1);
  });
}

void consumers::cancel(const std::shared_ptr<stream>& st, stopped then) {
  const std::string tag = st->consumer_tag();
  amqp_basic_cancel_t method{};
  method.consumer_tag = as_bytes(tag);
  const std::uint64_t frames = st->ch->settling_frames();
  const bool full = st->is_full();
  st->ch->call(AMQP_BASIC_CANCEL_METHOD, &method, [st, frames, full, then = std::move(then)](const call_result& r) {
    if (r.done() && std::exchange(st->consuming, false)) {
      // A cancel waits for the broker's disk. Unless the prefetch was full, each earlier frame may still have caused a
      // delivery, which the broker's channel returns with a new command.
      st->passed_on = frames;
      if (full) st->written = frames;
    }
    then(r.done());
  });
  // Sent after the cancel on the same channel, so the broker delivers nothing in response.
  st->quieting = false;
  flush(st);
  give_back(st);
}

}  // namespace leveret::core::rabbitmq
