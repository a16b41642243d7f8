#include "transports/rabbitmq/consuming/acknowledger.hpp"

#include <algorithm>
#include <chrono>
#include <memory>
#include <string>
#include <utility>

#include "transports/rabbitmq/consuming/subscription.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {

namespace {

/// Acknowledgements in one frame. Fewer frames than this do not help the broker.
constexpr std::size_t kMaxAcks = 128;
/// Under load, a broker delivers a few messages at a time. When all of them have ended, more are on their way, so
/// acknowledging every small group would double the broker's work for each message.
constexpr std::chrono::milliseconds kAckPause{1};
/// Less than 32, because a frame that covers the deliveries of several consumers becomes several commands.
constexpr std::uint64_t kSafeFrames = 24;

// Calls `then` when the broker has written the commands that its queues have now, or if it refuses to tell.
//
// Every request that waits for the disk changes its queue. But all quorum queues of a server write to one log, in
// order. So this purges a queue that is always empty. That queue stays, because a server never forgets the name of a
// quorum queue, and may crash if one is deleted just after its start.
void await_disk(operations& ops, const std::function<void()>& then) {
  declare_queue(ops, kDisk, {}, [&ops, then](const found_queue& found, const maybe_failure& why) {
    if (why || !found.can_be_read) return then();
    purge_queue(ops, kDisk, [then](std::uint64_t, const maybe_failure&) { then(); });
  });
}

}  // namespace

void acknowledger::finish(std::uint64_t tag, small_function<void(bool)> then) {
  acks_.finish(tag);
  waiting_.push_back(std::move(then));
}

void acknowledger::requeue(std::uint64_t tag) {
  acks_.gone(tag);
  of_.wire().requeue(tag);
}

void acknowledger::pass_on(std::uint64_t tag) {
  acks_.gone(tag);
  of_.wire().pass_on(tag);
}

void acknowledger::abandon() {
  for (const auto& then : std::exchange(waiting_, {})) then(false);
}

// Flushes now, at the end of the round, or within ack_flush. Many deliveries should share a frame, but an
// acknowledgement must not wait while the broker needs it to send more.
void acknowledger::plan_flush() {
  if (flush_soon_ || of_.state().quieting) return;
  const bool all_ended = acks_.out() == 0;
  const std::size_t enough = std::clamp<std::size_t>(of_.state().prefetch / 8, 1, kMaxAcks);
  const bool may_wait = !context_.draining && of_.state().consuming && !of_.sub().state().stopping &&
                        acks_.finished() < enough && !(all_ended && of_.is_full());
  if (!may_wait || (all_ended && reactor::clock::now() - flushed_ >= kAckPause)) {
    flush_soon_ = true;
    context_.io.at_round_end([this, keep = of_.shared_from_this()] { flush(); });
  } else if (all_ended && !pause_armed_) {
    pause_armed_ = true;
    context_.io.after(kAckPause, [this, keep = of_.shared_from_this()] {
      pause_armed_ = false;
      flush();
    });
  } else if (!all_ended && !flush_armed_) {
    flush_armed_ = true;
    context_.io.after(context_.lim.ack_flush, [this, keep = of_.shared_from_this()] {
      flush_armed_ = false;
      flush();
    });
  }
}

void acknowledger::flush() {
  flush_soon_ = false;
  if (of_.state().quieting) return;  // the cancel flushes
  if (waiting_.empty()) return of_.retire();
  flushed_ = reactor::clock::now();
  for (const ack_window::ack& a : acks_.flush()) of_.wire().ack(a.tag, a.multiple);
  last_ack_ = of_.wire().settling_frames();
  const bool sent = of_.wire().open();
  std::vector<small_function<void(bool)>> waiting;
  waiting.swap(waiting_);
  if (sent && (context_.draining || of_.sub().state().stopping || of_.state().leaving)) {
    // The channel may be closed as soon as this is answered.
    caught_up([told = std::make_shared<decltype(waiting)>(std::move(waiting))](bool) {
      for (const auto& then : *told) then(true);
    });
    return;
  }
  behind_ = true;
  for (const auto& then : waiting) then(sent);
  waiting.clear();
  if (waiting_.empty()) waiting_.swap(waiting);  // reuses the memory for the next ones
  of_.retire();
}

// Calls `then` when the broker's channel has read everything that was sent on it, and the queue has received the
// commands that the channel does not hold back. The queue answers without waiting for its disk.
void acknowledger::caught_up(std::function<void(bool)> then) {
  ++asking_;
  of_.count([this, keep = of_.shared_from_this(), then = std::move(then)](const call_result& r, const queue_counts&) {
    --asking_;
    then(r.done());
    of_.give_back();
    if (r.done()) of_.retire();
  });
}

// If the broker's channel may hold acknowledgements back, starts to wait until it has passed them on, and returns true.
// Calls `retire` afterwards.
bool acknowledger::secure_acks() {
  // A classic queue has no such limit. An ordered queue delivers a message only after the previous one's command.
  if (!of_.sub().state().counts || of_.sub().state().ordered) return false;
  if (last_ack_ <= passed_on_ || (!has_pulled_ && last_ack_ <= written_ + kSafeFrames)) return false;
  passed_on_ = written_ = of_.wire().settling_frames();
  caught_up([this, keep = of_.shared_from_this()](bool open) {
    if (!open) return;
    ++asking_;
    await_disk(context_.ops, [this, keep = of_.shared_from_this()] {
      --asking_;
      caught_up();
    });
  });
  return true;
}

// A cancel waits for the broker's disk. Unless the prefetch was full, each earlier frame may still have caused a
// delivery, which the broker's channel returns with a new command.
void acknowledger::cancelled(std::uint64_t frames, bool full) noexcept {
  passed_on_ = frames;
  if (full) written_ = frames;
}

bool acknowledger::may_close() {
  if (acks_.out() > 0 || acks_.finished() > 0 || has_unsent()) return false;
  if (!std::exchange(behind_, false)) return !secure_acks();
  caught_up();
  return false;
}

}  // namespace leveret::core::rabbitmq
