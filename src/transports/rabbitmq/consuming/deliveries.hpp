/// The way of a message from its channel to the subscriber, and back by its token.
#pragma once

#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "transports/rabbitmq/consuming/context.hpp"

namespace leveret::core::rabbitmq {

/// The deliveries that are not settled, of all subscriptions.
class deliveries {
 public:
  struct handed {
    channel_ptr from;
    std::uint64_t tag;
    std::size_t size;
    bool settling;
    reactor::clock::time_point seen = {};  ///< by `take_overdue`; `max` after it was returned there
  };

  explicit deliveries(const consumer_context& context) : context_(context) {}

  [[nodiscard]] delivery add(const channel_ptr& from, incoming&& message);
  /// Returns null if it is settled or lost.
  [[nodiscard]] handed* find(delivery_token token);
  std::optional<handed> remove(delivery_token token);
  /// In ascending order.
  [[nodiscard]] std::vector<delivery_token> tokens_of(const channel_ptr& from) const;
  /// Call it regularly. Returns the channels of deliveries that it first saw `age` ago, once for each delivery.
  [[nodiscard]] std::unordered_set<channel_ptr> take_overdue(reactor::clock::duration age);
  [[nodiscard]] bool empty() const noexcept { return handed_.empty(); }
  void clear() noexcept { handed_.clear(); }
  /// These messages were lost with a channel before the worker got them. The broker counts that as a return, although
  /// their jobs cannot have caused it.
  void note_unseen(const std::vector<std::string>& ids);

 private:
  const consumer_context& context_;
  std::unordered_map<delivery_token, handed> handed_;
  delivery_token last_token_ = 0;
  std::unordered_map<std::string, std::int32_t> unseen_;  // how often; cleared when there are very many
};

/// Keeps a subscription's window even if the broker sends more (the prefetch counts messages and not bytes, and
/// deliveries of an old consumer count too). These messages wait here in order, and count as not delivered.
class delivery_window {
 public:
  delivery_window(const consumer_context& context, deliveries& all, subscription& of, subscriber events)
      : context_(context), all_(all), of_(of), events_(std::make_shared<subscriber>(std::move(events))) {}

  [[nodiscard]] const std::shared_ptr<subscriber>& events() const noexcept { return events_; }
  [[nodiscard]] bool has_room(std::size_t size) const;
  /// Delivers the message when there is room.
  void add(const channel_ptr& from, incoming&& message);
  void add_while_stopping(const channel_ptr& from, incoming&& message);
  /// Delivers the message without regard to the window.
  void deliver(const channel_ptr& from, incoming&& message);
  /// Delivers waiting messages as far as there is room.
  void fill();
  /// Delivers, without regard to the window, messages that must not be returned: those with a job that may start only
  /// once (message/crashes.hpp), and those that were returned before. The worker publishes such a message again if it
  /// does not run the job.
  void hand_over();
  void post_batch();
  /// A delivery of `size` bytes begins or ends.
  void take_room(std::size_t size) noexcept;
  void free_room(std::size_t size) noexcept;

  [[nodiscard]] std::size_t waiting_from(const consumer_channel& from) const;
  void return_waiting();
  void drop_waiting() noexcept { waiting_.clear(); }
  /// Another consumer now has everything that came on this channel.
  void lose(const channel_ptr& from);

 private:
  struct held {
    channel_ptr from;
    incoming message;
  };

  const consumer_context& context_;
  deliveries& all_;
  subscription& of_;
  const std::shared_ptr<subscriber> events_;
  std::deque<held> waiting_;
  std::size_t out_ = 0;  // delivered and not settled
  std::uint64_t out_bytes_ = 0;
  std::vector<delivery> batch_;
  std::size_t last_batch_ = 0;  // messages in the previous batch
  bool batch_posted_ = false;
};

}  // namespace leveret::core::rabbitmq
