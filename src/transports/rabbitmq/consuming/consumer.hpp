/// Subscriptions: deliveries and their acknowledgements. Used on the I/O thread only. Subscribers are called on the
/// loop.
///
/// Each subscription consumes on its own channel, called a *stream*. A changed window needs a new stream: the old one
/// is cancelled, the new one starts when the broker has confirmed that, and the old channel stays open until its
/// deliveries are settled.
///
/// A message that the broker sends while its consumer is cancelled comes back as after a crash, which is the end of a
/// job that may start only once. Before RabbitMQ 3.10.9 it crashes the channel too (rabbitmq-server #5927). So the
/// stream first becomes quiet: acknowledgements and returns wait until the prefetch is full. Then the broker can send
/// nothing, however late it is. If the queue has too few messages for that, the change is put off. Only a consumer that
/// must end is cancelled anyway, when the queue is empty. The waiting acknowledgements follow the cancel.
///
/// A consumer that the broker has forgotten looks like an idle one. So a stream without deliveries is checked
/// (consumer_watch.cpp): twice per heartbeat interval, the transport asks on the stream's own channel how many
/// consumers the queue has. If the broker does not count the stream or does not answer, the stream is replaced.
///
/// An ordered queue has a single active consumer with a prefetch of 1. Its stream is never cancelled like others: it
/// *leaves* (consumer_order.cpp).
///
/// The subscription keeps its window even if the broker sends more (the prefetch counts messages and not bytes, and
/// deliveries of an old stream count too). These messages wait here in order, and count as not delivered. Only jobs
/// that may start only once do not wait.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/consuming/ack_window.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {

class consumers {
 public:
  consumers(reactor& r, link& l, loop& to, operations& ops, const limits& lim, random_source random);
  ~consumers();

  void subscribe(subscription_id id, const std::string& queue, window w, subscriber events);
  void resize(subscription_id id, window w);
  void unsubscribe(subscription_id id, std::function<void()> then);

  /// Records that the queue was declared, and whether to declare it again if it disappears.
  void note(const std::string& queue, found_queue found);
  /// Call this before declaring `queue`. If it is an ordered queue, declares the queue that counts its consumers.
  /// Always calls `then`.
  void make_members(const std::string& queue, std::function<void()> then);

  /// Marks a delivery as being settled. Returns false if this transport does not have it any more, or if it was
  /// settled.
  [[nodiscard]] bool begin_settle(delivery_token token);
  /// The delivery was not settled after all.
  void give_up_settle(delivery_token token);
  /// Calls `then` when a message that is published now cannot cross the cancel of the delivery's consumer.
  void after_cancel(delivery_token token, std::function<void()> then);
  [[nodiscard]] bool holds(delivery_token token) const { return deliveries_.count(token) != 0; }
  /// Moves the running jobs of a delivery to a smaller message of type `mark`, if possible: calls `publish` with the
  /// queue for it.
  void replace(delivery_token token, const std::string& mark, const std::function<void(const std::string&)>& publish);
  /// Acknowledges a delivery. Calls `then(true)` when the acknowledgement is sent, and `then(false)` if the delivery
  /// was lost before.
  void finish(delivery_token token, small_function<void(bool)> then);
  /// Returns deliveries to their queue. Calls `then` when the broker has taken them, or when the connection is lost,
  /// which has the same effect.
  void release(const std::vector<delivery_token>& tokens, std::function<void()> then);

  /// Why a subscription does not consume although it should. Empty if all consume, or have just started.
  [[nodiscard]] std::string problem() const;
  /// Calls `then` whenever `problem` may have changed.
  void on_problem(std::function<void()> then) { on_problem_ = std::move(then); }

  /// Stops receiving, and sends acknowledgements without delay. `close` returns what is not settled.
  void drain();
  /// Whether no acknowledgement or return is waiting, and no message of `replace` is on its way.
  [[nodiscard]] bool idle() const noexcept;
  void close();

 private:
  struct subscription;
  struct stream;

  struct held {
    std::shared_ptr<stream> from;
    incoming message;
  };
  struct handed {
    std::shared_ptr<stream> from;
    std::uint64_t tag;
    std::size_t size;
    bool settling;
  };

  void up();
  void start(const std::shared_ptr<subscription>& s);
  void consume(const std::shared_ptr<subscription>& s);
  void begin(const std::shared_ptr<stream>& st);
  void swap(const std::shared_ptr<subscription>& s);
  void renew(const std::shared_ptr<subscription>& s, bool idle);
  void go_on(const std::shared_ptr<stream>& st);
  using stopped = std::function<void(bool)>;
  void stop_stream(const std::shared_ptr<stream>& st, stopped then);
  void await_quiet(const std::shared_ptr<stream>& st, stopped then, reactor::clock::time_point until);
  void end_cancel(const std::shared_ptr<stream>& st);
  void cancel(const std::shared_ptr<stream>& st, stopped then);
  void give_back(const std::shared_ptr<stream>& st);
  void caught_up(const std::shared_ptr<stream>& st, stopped then);
  [[nodiscard]] bool secure_acks(const std::shared_ptr<stream>& st);
  void return_held(subscription& s);
  /// Delivers, without regard to the window, messages that must not be returned: those with a job that may start only
  /// once (message/crashes.hpp), and those that were returned before. The worker publishes such a message again if it
  /// does not run the job.
  void hand_over(const std::shared_ptr<subscription>& s);
  void retry_later(const std::shared_ptr<subscription>& s);
  void end(const std::shared_ptr<subscription>& s, failure why);
  void arrived(const std::shared_ptr<stream>& st, incoming&& message);
  void take_over(const std::shared_ptr<stream>& st, const incoming& message);
  [[nodiscard]] bool expects_rest() const noexcept;
  /// Whether the window has room for a delivery of `size` bytes.
  [[nodiscard]] bool has_room(const subscription& s, std::size_t size) const;
  /// Delivers waiting messages as far as there is room.
  void hand_out(subscription& s);
  void hand_out(subscription& s, const std::shared_ptr<stream>& from, incoming&& message);
  void post_batch(const std::shared_ptr<subscription>& s);
  [[nodiscard]] delivery make_delivery(subscription& s, const std::shared_ptr<stream>& from, incoming&& message);
  void remove(std::unordered_map<delivery_token, handed>::iterator which);
  void after_finish(const std::shared_ptr<stream>& st);
  void flush(const std::shared_ptr<stream>& st);
  void retire(const std::shared_ptr<stream>& st);
  void lose_stream(const std::shared_ptr<stream>& st);
  void stream_ended(const std::shared_ptr<stream>& st, std::uint16_t code, const std::string& text);
  void leave(const std::shared_ptr<stream>& st, std::function<void(bool)> then);
  [[nodiscard]] bool has_out(const std::shared_ptr<stream>& st) const;
  [[nodiscard]] bool come_back(const std::shared_ptr<subscription>& s);
  void cancel_and_leave(const std::shared_ptr<stream>& st);
  [[nodiscard]] bool keep_until_the_end(const std::shared_ptr<stream>& st);
  void end_leaving(const std::shared_ptr<stream>& st, bool as_meant);
  void join(const std::string& base);
  void rebalance();
  void rebalance(const std::string& base, std::uint64_t workers);
  [[nodiscard]] bool is_stuck();
  void watch();
  void watch(const std::shared_ptr<subscription>& s);
  void look(const std::shared_ptr<stream>& st);
  void tell_problem(subscription& s, const std::string& text);
  /// How many messages the window has room for, whatever their sizes.
  [[nodiscard]] static std::uint32_t most_prefetch(const subscription& s);
  [[nodiscard]] std::uint32_t wanted_prefetch(const subscription& s) const;
  void judge_prefetch(const stream& st);

  reactor& reactor_;
  link& link_;
  loop& loop_;
  operations& operations_;
  const limits limits_;
  const random_source random_;
  bool draining_ = false;
  std::function<void()> on_problem_;
  reactor::timer_id watch_ = 0;
  std::uint64_t watched_ = 0;      // how often its timer has fired
  bool all_had_problems_ = false;  // at the link's last check
  std::unordered_map<subscription_id, std::shared_ptr<subscription>> subscriptions_;
  std::unordered_map<delivery_token, handed> deliveries_;
  // How often a message was lost with a connection before the worker got it. The broker counts these as returns,
  // although the message's jobs cannot have caused them. Cleared when there are very many.
  static constexpr std::size_t kMaxUnseen = 65'536;
  std::unordered_map<std::string, std::int32_t> unseen_;
  std::unordered_map<std::string, found_queue> known_;
  std::unordered_set<std::shared_ptr<stream>> streams_;  // the open ones
  delivery_token last_token_ = 0;
  /// The subscription that counts this worker, for each queue whose ordered queues it consumes.
  std::map<std::string, subscription_id> memberships_;
  /// The queues for the rest of slow messages (consumer_running.cpp), by the jobs' queue; and the deliveries that will
  /// continue there, by the mark of the expected message.
  std::map<std::string, subscription_id> running_;
  struct rest {
    delivery_token token;
    reactor::clock::time_point published;
  };
  std::unordered_map<std::string, rest> expected_;
  struct making {
    bool done = false;
    std::vector<std::function<void()>> waiting;
  };
  std::map<std::string, making> made_;  // the queues that count consumers
};

}  // namespace leveret::core::rabbitmq
