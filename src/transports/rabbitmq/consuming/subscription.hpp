/// Keeps a consumer on one queue, whatever happens to channels and connections.
///
/// A changed prefetch needs a new consumer: the old one is cancelled, and the new one starts when the broker has
/// confirmed that. If it gets a new channel, the old one stays open until its deliveries are settled.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "transports/rabbitmq/consuming/consumer_channel.hpp"
#include "transports/rabbitmq/consuming/deliveries.hpp"
#include "transports/rabbitmq/consuming/prefetch.hpp"
#include "transports/rabbitmq/consuming/puller.hpp"

namespace leveret::core::rabbitmq {

class subscriptions;

/// Callers keep it alive, because many calls may end it.
class subscription : public std::enable_shared_from_this<subscription> {
 public:
  using receiver = std::function<void(const channel_ptr&, const incoming&)>;

  /// `instead`, if it is set, gets the messages in the subscriber's place.
  subscription(const consumer_context& context, subscriptions& all, deliveries& handed, subscription_state state,
               subscriber events, receiver instead)
      : context_(context),
        all_(all),
        handed_(handed),
        is_(std::move(state)),
        out_(context, handed, *this, std::move(events)),
        instead_(std::move(instead)) {}

  [[nodiscard]] const subscription_state& state() const noexcept { return is_; }
  /// Null while it has no channel.
  [[nodiscard]] const channel_ptr& current() const noexcept { return current_; }
  [[nodiscard]] delivery_window& out() noexcept { return out_; }
  [[nodiscard]] puller& pulls() noexcept { return pulls_; }
  [[nodiscard]] double mean_size() const noexcept { return prefetch_.mean_size(); }
  [[nodiscard]] bool is_classic() const;
  [[nodiscard]] bool is_diverted() const noexcept { return instead_ != nullptr; }
  [[nodiscard]] bool is_renewing() const noexcept { return renewing_; }
  /// Whether it leaves its ordered queue to other consumers, because it has no window.
  [[nodiscard]] bool is_away() const noexcept { return is_.ordered && is_.w.messages == 0; }
  /// Whether the subscriber has a delivery of the current channel.
  [[nodiscard]] bool has_out() const { return !handed_.tokens_of(current_).empty(); }
  /// Whether its consumer must end even if a message may be on its way.
  [[nodiscard]] bool must_cancel() const {
    return is_.stopping || must_renew_ || is_.is_pulled() || (is_.w.messages == 0 && !carries_once_);
  }
  [[nodiscard]] bool takes_fillers() const;
  /// How many subscriptions of the transport pull their messages.
  [[nodiscard]] std::size_t pulled_queues() const;

  /// Does nothing if it has a channel, or is about to get one.
  void start();
  /// Calls `then` as soon as the broker has confirmed a consumer.
  void when_consuming(std::function<void()> then);
  void resize(window w);
  /// Replaces the consumer. `idle`: on a new channel, which ends any problem of the old one.
  void renew(bool idle);
  /// As `channel_watch::check`.
  void watch(std::uint64_t round, std::size_t turns);
  void stop(std::function<void()> then);
  void cancel_retry() { context_.io.cancel(timer_); }
  void end(failure why);

  /// Calls `then` when a delivery of this subscription may return to its queue.
  void before_release(std::function<void()> then);
  [[nodiscard]] bool must_note_release() const noexcept { return !unbegun_.empty(); }

  // For its channels and its puller.
  /// Returns null if no channel is free.
  [[nodiscard]] channel_ptr open_channel();
  /// The broker has confirmed a consumer, or has answered the puller.
  void on_consuming();
  void arrived(const channel_ptr& from, incoming&& message);
  /// `try_again`: when more messages have come.
  void give_up_renewal(bool try_again) noexcept;
  void tell_problem(const std::string& text);
  void forget(const channel_ptr& closed);
  /// `code` and `text`: as in `channel_events::on_closed`.
  void lose(const channel_ptr& ch, std::uint16_t code, const std::string& text);

 private:
  [[nodiscard]] bool is_over() const noexcept { return is_.stopping || context_.draining; }
  void check_queue();
  void retry_later(const std::string& problem);
  void consume();
  void wait_for_channel();
  [[nodiscard]] bool come_back();
  void begin(const channel_ptr& ch);
  void change_prefetch();
  void pass_on(const channel_ptr& from, incoming&& message);
  void stop_consumer(std::function<void()> then);

  const consumer_context& context_;
  subscriptions& all_;
  const deliveries& handed_;
  subscription_state is_;
  delivery_window out_;
  const receiver instead_;
  prefetch_rule prefetch_{context_.lim};
  puller pulls_{context_, *this};
  channel_ptr current_;
  std::string unbegun_;  // the note for its delivery, if that is an ordered job that starts once and has not begun
  std::vector<std::function<void()>> when_consuming_;
  bool starting_ = false;              // checking the queue, or waiting to try again
  bool renewing_ = false;              // the old consumer is being cancelled
  bool must_renew_ = false;            // the cancel cannot be put off
  bool put_off_ = false;               // the prefetch is to change, or the queue is paused, but the cancel was not safe
  bool carries_once_ = false;          // a job that may start only once has come
  std::size_t checking_ = 0;           // messages that wait for the answer whether they have begun
  std::function<void()> after_check_;  // the argument of a `stop` that waits for it
  std::uint32_t failures_ = 0;
  reactor::timer_id timer_ = 0;
  reactor::clock::time_point waits_since_ = reactor::clock::now();  // for the broker's confirmation that it consumes
  reactor::clock::time_point warns_again_;                          // of its problem
};

/// Owns the subscriptions, and their open channels, which may last longer.
class subscriptions {
 public:
  subscriptions(const consumer_context& context, deliveries& handed) : context_(context), handed_(handed) {}

  void add(subscription_id id, const std::string& queue, window w, subscriber events,
           subscription::receiver instead = nullptr);
  void remove(subscription_id id);
  /// Returns null if it has ended.
  [[nodiscard]] std::shared_ptr<subscription> find(subscription_id id) const;
  [[nodiscard]] const auto& by_id() const noexcept { return by_id_; }

  void add_channel(const channel_ptr& ch) { channels_.insert(ch); }
  void remove_channel(const channel_ptr& ch) { channels_.erase(ch); }
  [[nodiscard]] const auto& channels() const noexcept { return channels_; }

  void note(const std::string& queue, found_queue found) { known_[queue] = found; }
  /// What was noted, or null.
  [[nodiscard]] const found_queue* known(const std::string& queue) const;

  void on_problem(std::function<void()> then) { on_problem_ = std::move(then); }
  void problem_changed() const { on_problem_(); }
  void on_ordered(std::function<void(subscription&)> then) { on_ordered_ = std::move(then); }
  void ordered_arrived(subscription& at) const { on_ordered_(at); }

 private:
  const consumer_context& context_;
  deliveries& handed_;
  std::unordered_map<subscription_id, std::shared_ptr<subscription>> by_id_;
  std::unordered_set<channel_ptr> channels_;
  std::unordered_map<std::string, found_queue> known_;
  std::function<void()> on_problem_ = [] {};
  std::function<void(subscription&)> on_ordered_ = [](subscription&) {};
};

}  // namespace leveret::core::rabbitmq
