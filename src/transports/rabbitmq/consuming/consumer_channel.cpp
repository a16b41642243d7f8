#include "transports/rabbitmq/consuming/consumer_channel.hpp"

#include <chrono>

#include "message/crashes.hpp"
#include "transports/rabbitmq/consuming/subscription.hpp"

namespace leveret::core::rabbitmq {

namespace {

constexpr std::chrono::seconds kMaxHolding{1};
constexpr std::chrono::milliseconds kQuietRound{20};
constexpr std::chrono::seconds kQuietAtMost{1};
/// At a pause, all consumers have left by then. So a message gets one return, and not one from each of them.
constexpr std::chrono::seconds kWaitForComeBack{5};

std::string consumer_tag(std::uint32_t number) { return "leveret." + std::to_string(number); }

}  // namespace

void consumer_channel::count(on_counts then) {
  const auto ask = [wire = wire_](amqp_method_number_t id, void* method, on_reply reply) {
    wire->call(id, method, std::move(reply));
  };
  ask_counts(ask, sub_->state().queue, std::move(then));
}

bool consumer_channel::open() {
  wire_ = context_.broker.open_channel(weak_from_this());
  return wire_ != nullptr;
}

// RabbitMQ applies a channel's prefetch to consumers that start after it was set.
void consumer_channel::begin(std::uint32_t prefetch, std::function<void()> confirmed) {
  is_.prefetch = prefetch;
  is_.consuming = true;
  is_.confirmed = false;
  acks_.begin_consumer();
  const std::string tag = consumer_tag(++begun_);
  amqp_basic_qos_t qos{};
  qos.prefetch_count = static_cast<std::uint16_t>(prefetch);
  wire_->call(AMQP_BASIC_QOS_METHOD, &qos, nullptr);
  amqp_basic_consume_t consume{};
  consume.queue = as_bytes(sub_->state().queue);
  consume.consumer_tag = as_bytes(tag);
  auto on_answer = [this, keep = shared_from_this(), confirmed = std::move(confirmed)](const call_result& r) {
    if (!r.done()) return;
    is_.confirmed = true;
    confirmed();
  };
  wire_->call(AMQP_BASIC_CONSUME_METHOD, &consume, std::move(on_answer));
}

void consumer_channel::on_deliver(incoming&& message) {
  acks_.delivered();
  ++is_.arrivals;
  if (message.props.type == kFillerType) return finish(message.tag, [](bool) {});
  if (!is_.leaving || (stops_idle() && starts_once(message.props.headers))) {
    return sub_->arrived(shared_from_this(), std::move(message));
  }
  unseen_ = std::move(message);  // the broker returns it when the channel closes
}

void consumer_channel::on_cancelled() {
  on_closed(AMQP_NOT_FOUND,
            "the broker cancelled the consumer: its queue was deleted, or a job took longer than consumer_timeout");
}

void consumer_channel::on_closed(std::uint16_t code, const std::string& text) {
  sub_->lose(shared_from_this(), code, text);
}

void consumer_channel::finish(std::uint64_t tag, small_function<void(bool)> then) {
  acks_.finish(tag, std::move(then));
  if (!is_.leaving) {
    sub_->out().fill();
    return acks_.plan_flush();
  }
  // The last message is settled: the acknowledgement follows the cancel.
  is_.cancelling = true;
  send_cancel([this, keep = shared_from_this()](const call_result& r) {
    if (!r.done()) return;
    is_.consuming = false;
    acks_.flush();
  });
}

bool consumer_channel::release(std::uint64_t tag) {
  if (is_.leaving && sub_->state().stopping) {  // a worker that stops has not run it
    released_ = tag;
    end_leaving(true);
    return false;
  }
  if (is_.leaving && sub_->is_away()) {
    sub_->lose(shared_from_this(), 0, {});
    return false;
  }
  if (std::exchange(is_.leaving, false)) {
    sub_->give_up_renewal(false);
    end_leaving(false);
  }
  acks_.requeue(tag);
  sub_->out().fill();
  return true;
}

void consumer_channel::release_later(std::size_t count, std::function<void()> release_now) {
  release_tokens_ += count;
  releases_.push_back(std::move(release_now));
  give_back();
}

void consumer_channel::hold() {
  is_.holding = true;
  context_.io.after(kMaxHolding, [this, keep = shared_from_this()] {
    hurried_ = true;
    give_back();
  });
}

// Returns messages that were not delivered or were released. Waits until the rest of the channel is settled, or for a
// second, because each return is a separate command, and acknowledgements behind too many of them are held back.
void consumer_channel::give_back() {
  if (is_.quieting || (!is_.holding && releases_.empty())) return;
  if (is_.holding && !hurried_) {
    const std::size_t returning = sub_->out().waiting_from(*this) + release_tokens_;
    if (acks_.counts().out() > returning || acks_.counts().finished() > 0 || acks_.is_asking()) return;
  }
  if (std::exchange(is_.holding, false)) sub_->out().return_waiting();
  release_tokens_ = 0;
  for (const auto& release_now : std::exchange(releases_, {})) release_now();
}

void consumer_channel::stop(stopped then) {
  is_.quieting = is_.cancelling = true;
  await_quiet(std::move(then), reactor::clock::now() + kQuietAtMost);
}

// A pause in the arrivals proves nothing, because the broker may be late. So it is asked whether it has messages.
void consumer_channel::await_quiet(stopped then, reactor::clock::time_point until) {
  const bool is_over = reactor::clock::now() >= until;
  if (is_full() || !is_.consuming || !wire_->open() || (is_over && sub_->must_cancel())) return cancel(std::move(then));
  if (is_over) {
    is_.quieting = false;
    sub_->give_up_renewal(true);
    acks_.flush();
    give_back();
    end_cancel();
    return then(false);
  }
  auto look = [this, keep = shared_from_this(), before = is_.arrivals, until, then = std::move(then)] {
    if (is_full() || !wire_->open()) return await_quiet(then, until);
    count([this, keep, before, until, then](const call_result& r, const queue_counts& counts) {
      // Not while jobs come, if there is time: each would leave a filler in the queue, until a worker drops that.
      const bool may_fill = is_.arrivals == before || reactor::clock::now() + kQuietAtMost / 2.0 > until;
      if (r.done() && counts.messages == 0 && may_fill && !is_full() && sub_->takes_fillers()) {
        // The other consumers get their share.
        const std::size_t fillers = (is_.prefetch - acks_.counts().of_consumer()) * counts.consumers;
        return context_.writes.fill(sub_->state().queue, fillers,
                                    [this, keep, until, then] { await_quiet(then, until); });
      }
      const bool is_quiet = !r.done() || (counts.messages == 0 && is_.arrivals == before);
      await_quiet(then, is_quiet ? reactor::clock::time_point() : until);
    });
  };
  context_.io.after(kQuietRound, std::move(look));
}

void consumer_channel::cancel(stopped then) {
  const std::uint64_t frames = wire_->settling_frames();
  send_cancel(
      [this, keep = shared_from_this(), frames, full = is_full(), then = std::move(then)](const call_result& r) {
        if (r.done() && std::exchange(is_.consuming, false)) acks_.cancelled(frames, full);
        then(r.done());
        end_cancel();
      });
  // Sent after the cancel on the same channel, so the broker delivers nothing in response.
  is_.quieting = false;
  acks_.flush();
  give_back();
}

void consumer_channel::send_cancel(on_reply then) {
  const std::string tag = consumer_tag(begun_);
  amqp_basic_cancel_t method{};
  method.consumer_tag = as_bytes(tag);
  wire_->call(AMQP_BASIC_CANCEL_METHOD, &method, std::move(then));
}

void consumer_channel::end_cancel() {
  is_.cancelling = false;
  for (const auto& then : std::exchange(after_cancel_, {})) then();
}

void consumer_channel::leave(stopped then) {
  is_.leaving = true;
  left_.push_back(std::move(then));
  if (sub_->state().stopping) close_unless_back();
  if (!stops_idle()) return;
  acks_.flush();
  close_when_quiet(reactor::clock::now() + kQuietAtMost);
}

bool consumer_channel::stops_idle() const { return !left_.empty() && sub_->state().stopping && !sub_->has_out(); }

// If the consumer stayed, the broker would go on sending the queue's next message to it, and to no other.
void consumer_channel::close_when_quiet(reactor::clock::time_point until) {
  if (!stops_idle()) return;
  if (filled_ && is_.cancelling) return;  // the filler has come, and `retire` follows
  if (is_full() || is_.cancelling || !is_.consuming || !wire_->open()) return end_leaving(true);
  context_.io.after(kQuietRound, [this, keep = shared_from_this(), before = is_.arrivals, until] {
    count([this, keep, before, until](const call_result& r, const queue_counts& counts) {
      if (!stops_idle() || (filled_ && is_.cancelling)) return;
      if (!r.done()) return end_leaving(true);
      if (counts.messages == 0 && sub_->takes_fillers() && !std::exchange(filled_, true)) {
        return context_.writes.fill(sub_->state().queue, 1, [this, keep, until] { close_when_quiet(until); });
      }
      const bool may_have_turn = is_.arrivals > 0 || counts.consumers == 1;
      const bool expects_message = counts.messages > 0 && may_have_turn && reactor::clock::now() < until;
      expects_message || is_.arrivals != before ? close_when_quiet(until) : sub_->lose(keep, 0, {});
    });
  });
}

// Its worker may have left the queue for good, and no other consumer gets a message while this one has one.
void consumer_channel::close_unless_back() {
  context_.io.after(kWaitForComeBack, [this, keep = shared_from_this(), left = sub_] {
    if (sub_ != left || !wire_->open() || context_.draining) return;
    if (unseen_ && starts_once(unseen_->props.headers)) return;  // a return might make its job dead
    const bool has_message = unseen_ || released_ != 0 || sub_->out().waiting_from(*this) > 0;
    has_message ? sub_->lose(keep, 0, {}) : close_unless_back();
  });
}

void consumer_channel::end_leaving(bool as_meant) {
  for (const auto& then : std::exchange(left_, {})) then(as_meant);
}

void consumer_channel::come_back(std::shared_ptr<subscription> to) {
  end_leaving(true);
  sub_ = std::move(to);
  is_.leaving = false;
  if (released_ != 0) acks_.requeue(std::exchange(released_, 0));
  if (auto unseen = std::exchange(unseen_, std::nullopt)) sub_->out().deliver(shared_from_this(), std::move(*unseen));
}

// The acknowledger calls this again whenever it has waited for the broker.
void consumer_channel::retire() {
  if (acks_.is_asking() || (context_.draining && acks_.secure_acks())) return;
  if (!is_.leaving && (sub_->current().get() == this || sub_->pulls().uses(shared_from_this()))) return;
  if (is_.consuming || !acks_.may_close()) return;
  wire_->close();
  sub_->forget(shared_from_this());
  if (is_.leaving) end_leaving(true);
}

void consumer_channel::abandon() {
  acks_.abandon();
  is_.quieting = is_.holding = false;
  give_back();
  end_leaving(false);
}

}  // namespace leveret::core::rabbitmq
