/// A channel on which a subscription consumes: starts and cancels its consumers, and closes when nothing is unsettled.
///
/// A message that the broker sends while its consumer is cancelled comes back as after a crash, which is the end of a
/// job that may start only once. Before RabbitMQ 3.10.9 it crashes the channel too (rabbitmq-server #5927). So the
/// channel first becomes quiet: acknowledgements and returns wait until the prefetch is full. Then the broker can send
/// nothing, however late it is. If the queue has too few messages for that, the change is put off. Only a consumer that
/// must end is cancelled anyway, when the queue is empty. The waiting acknowledgements follow the cancel.
///
/// With `window::starts_once`, the channel fills its prefetch with *fillers*: empty messages, which every consumer
/// drops. Not in another program's queue, whose consumers may not know them.
///
/// The broker sends an ordered queue to one consumer at a time, one message at a time, and to the next consumer when
/// that one is gone. When a consumer is cancelled, the next consumer immediately gets the following message, and
/// perhaps the unsettled message after it. When its channel or connection ends without a cancel, the unsettled message
/// returns first. (Tried with RabbitMQ 3.10.8: the order was wrong after 20 of 20 cancels, and after none of 20 closed
/// channels and 32 connections.) So:
/// - A consumer that moves to other queues (`rebalance`) leaves when a message is settled but not acknowledged: it
///   sends the cancel first, and then the acknowledgement. With a prefetch of 1, no other message can be on its way.
/// - A consumer that stops does the same if it has a message. Otherwise it closes its channel when nothing is on its
///   way. If a message comes first, it is delivered only if a return would make its job dead. Any other stays for some
///   seconds, in which the next subscription may take the consumer over (`come_back`). Then the channel closes.
/// - A consumer without a window closes its channel when its message is released, and starts again with a new window.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "transports/rabbitmq/consuming/acknowledger.hpp"
#include "transports/rabbitmq/consuming/channel_watch.hpp"
#include "transports/rabbitmq/operations/queue_counts.hpp"

namespace leveret::core::rabbitmq {

struct channel_state {
  std::uint32_t prefetch = 0;
  std::uint64_t arrivals = 0;
  bool consuming = false;   ///< otherwise it pulls, or is cancelled and kept for its unsettled deliveries
  bool confirmed = false;   ///< the broker confirmed that it consumes
  bool quieting = false;    ///< about to be cancelled: nothing is sent that would make the broker deliver
  bool cancelling = false;  ///< from then until the broker has answered, or the attempt is given up
  bool holding = false;     ///< unsubscribed: messages to return wait until the running jobs are settled
  bool leaving = false;     ///< of an ordered queue: no further message is delivered
};

/// Callers keep it alive, because many calls may end it.
class consumer_channel final : public channel_events, public std::enable_shared_from_this<consumer_channel> {
 public:
  /// Gets false if the channel has ended before, or the consumer stays.
  using stopped = std::function<void(bool)>;

  consumer_channel(const consumer_context& context, std::shared_ptr<subscription> of)
      : context_(context), sub_(std::move(of)) {}

  [[nodiscard]] const channel_state& state() const noexcept { return is_; }
  [[nodiscard]] subscription& sub() const noexcept { return *sub_; }
  [[nodiscard]] channel& wire() const noexcept { return *wire_; }
  [[nodiscard]] acknowledger& acks() noexcept { return acks_; }
  [[nodiscard]] channel_watch& watch() noexcept { return watch_; }
  /// Whether the broker has sent all that it may send before the next acknowledgement.
  [[nodiscard]] bool is_full() const noexcept { return acks_.counts().of_consumer() >= is_.prefetch; }
  [[nodiscard]] bool idle() const noexcept { return !acks_.has_unsent() && !acks_.is_asking() && releases_.empty(); }
  /// Asks for the queue's counts on this channel, after everything that was sent on it.
  void count(on_counts then);

  /// Returns false if no channel is free.
  [[nodiscard]] bool open();
  void begin(std::uint32_t prefetch, std::function<void()> confirmed);
  void on_deliver(incoming&& message) override;
  void on_cancelled() override;
  void on_closed(std::uint16_t code, const std::string& text) override;

  void finish(std::uint64_t tag, small_function<void(bool)> then);
  /// Returns false if the message returns with the end of the channel or the connection.
  [[nodiscard]] bool release(std::uint64_t tag);
  /// While it is holding or quieting: calls `release_now` when `count` deliveries may be returned.
  void release_later(std::size_t count, std::function<void()> release_now);
  void hold();
  void give_back();

  /// Cancels the consumer when no message is on its way. Calls `then(true)` when no delivery can come any more.
  void stop(stopped then);
  void after_cancel(std::function<void()> then) { after_cancel_.push_back(std::move(then)); }
  /// As `stop`, for an ordered queue.
  void leave(stopped then);
  void come_back(std::shared_ptr<subscription> to);
  /// Closes a cancelled channel that has nothing left to settle. Does not close a paused one.
  void retire();
  /// Answers all that waits for this channel, because it has ended.
  void abandon();

 private:
  void await_quiet(stopped then, reactor::clock::time_point until);
  void cancel(stopped then);
  void send_cancel(on_reply then);
  void end_cancel();
  void close_when_quiet(reactor::clock::time_point until);
  void close_unless_back();
  /// Whether its subscription waits for it to leave, and has no message whose end would let it.
  [[nodiscard]] bool stops_idle() const;
  void end_leaving(bool as_meant);

  const consumer_context& context_;
  std::shared_ptr<subscription> sub_;
  std::shared_ptr<channel> wire_;
  channel_state is_;
  acknowledger acks_{context_, *this};
  channel_watch watch_{*this};
  std::uint32_t begun_ = 0;  // consumers started one after another, each with its own prefetch
  std::vector<std::function<void()>> after_cancel_;
  // While it is holding:
  bool hurried_ = false;            // it has waited long enough
  std::size_t release_tokens_ = 0;  // deliveries that `releases_` will return
  std::vector<std::function<void()>> releases_;
  // While it is leaving:
  std::optional<incoming> unseen_;  // has come since
  std::uint64_t released_ = 0;      // the tag of a message that was released since, and is still here
  bool filled_ = false;             // it has published its filler
  std::vector<stopped> left_;
};

}  // namespace leveret::core::rabbitmq
