/// Publishes messages in a window of unconfirmed ones. Used on the I/O thread only.
///
/// Every message is persistent, and mandatory unless it is a direct reply. It ends as accepted (confirmed), refused
/// (returned because the queue does not exist; rejected until the deadline; or it caused a channel error), or unknown
/// (no answer before the deadline). After a lost connection, unconfirmed messages are sent again with the same ids. So
/// a queue may have a message twice, but never loses one.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/unsaved_queues.hpp"

namespace leveret::core::rabbitmq {

/// The outcome of a message.
struct publish_end {
  publish_outcome outcome;
  bool missing = false;    ///< refused because its queue does not exist
  bool too_large = false;  ///< refused because it exceeds `publisher::largest`
  bool nacked = false;     ///< refused by its queue, and not tried again: see `outgoing::is_reply`
};
[[nodiscard]] publish_end refused(errc code, std::string text);

/// Messages whose outcomes are reported together.
class publish_group {
 public:
  using done = std::function<void(std::vector<publish_end>)>;
  publish_group(reactor& r, std::size_t size, done then)
      : reactor_(r), ends_(size), told_(size, false), left_(size), then_(std::move(then)) {}

  /// Sets the outcome of a message. Only the first call for a message counts. `then` is called at the end of the round,
  /// because it may add to a queue that the caller is iterating over.
  void end(std::size_t index, publish_end how);
  /// Ends a group without messages.
  void nothing() {
    const done then = std::move(then_);
    if (then) then({});
  }
  [[nodiscard]] bool ended(std::size_t index) const { return told_[index]; }
  [[nodiscard]] bool all_ended() const noexcept { return left_ == 0; }
  [[nodiscard]] std::size_t size() const noexcept { return told_.size(); }
  reactor::timer_id timer = 0;
  reactor::clock::time_point waits_since = reactor::clock::time_point::max();  ///< only if it has a deadline
  reactor::clock::duration allowed{};                                          ///< from then until its deadline

 private:
  reactor& reactor_;
  std::vector<publish_end> ends_;
  std::vector<bool> told_;
  std::size_t left_;
  done then_;
};

/// A message to be published.
struct outgoing {
  std::string exchange;
  std::string routing_key;
  properties props;
  body data;
  std::shared_ptr<publish_group> group;
  std::size_t index = 0;
  std::string what;   ///< for errors: `to "queue"`
  bool sent = false;  ///< it may have left this process
  bool returned = false;
  bool is_reply = false;  ///< reply_publisher.hpp has its window, and decides what follows a nack
  std::uint32_t nacks = 0;
  std::string last_problem;  ///< of the last attempt
};

class publisher final : public channel_events, public std::enable_shared_from_this<publisher> {
 public:
  publisher(reactor& r, link& l, unsaved_queues& unsaved, const transport_limits& lim, random_source random);
  /// Call this after construction. It needs a shared pointer to this object.
  void start();

  /// Sends messages in the given order, each when the broker has saved its queue. At the group's deadline, those
  /// without an outcome get one (see `expire`).
  void publish(std::vector<outgoing> messages);
  /// Ends all messages of a group that have no outcome, with the reason.
  void expire(const std::shared_ptr<publish_group>& group);
  /// Sets the deadline of a group, with a single timer.
  void set_deadline(const std::shared_ptr<publish_group>& group, reactor::clock::time_point deadline);
  /// Gives a group its whole time again.
  void restart_deadline(const std::shared_ptr<publish_group>& group);
  /// Sends what may be sent now.
  void pump();
  /// The largest message that the broker accepts, as far as it is known.
  [[nodiscard]] std::size_t largest() const noexcept { return largest_; }
  /// Whether no message is on its way, except replies.
  [[nodiscard]] bool idle() const noexcept;
  /// Ends all messages as unknown (closed).
  void close();

  void on_returned(incoming&& message) override;
  void on_confirm(std::uint64_t tag, bool multiple, bool acked) override;
  void on_closed(std::uint16_t code, const std::string& text) override;

 private:
  struct slot {
    outgoing message;
    bool open = true;
  };

  void hold_until_saved(outgoing message);
  void up();
  void open_channel();
  void finish(slot& s, bool acked);
  void pop_front();
  [[nodiscard]] bool doubted() const;
  [[nodiscard]] bool is_stuck();
  void take_back();
  void retry(outgoing message);
  [[nodiscard]] publish_end unanswered(const outgoing& message) const;

  reactor& reactor_;
  link& link_;
  unsaved_queues& unsaved_;
  const transport_limits limits_;
  const random_source random_;
  std::shared_ptr<channel> channel_;
  std::map<std::string, std::vector<outgoing>> until_saved_;  // by their queue
  std::deque<outgoing> ready_;
  std::deque<slot> unconfirmed_;  // with the tags base_tag_, base_tag_ + 1, …
  std::uint64_t base_tag_ = 1;
  std::size_t open_ = 0;       // slots
  std::size_t in_window_ = 0;  // number and bytes of the open slots that are not replies
  std::size_t window_bytes_ = 0;
  std::map<reactor::timer_id, outgoing> waiting_;  // rejected messages that will be sent again
  /// After a channel error, this many messages are sent one by one, to find the one that causes it.
  std::size_t careful_ = 0;
  std::size_t largest_ = SIZE_MAX;
  std::uint32_t nacks_ = 0;  // rejections in a row on this channel
  bool waited_ = false;      // at the link's last check
  bool accepted_ = false;    // a message was accepted since then
  reactor::clock::time_point opened_{};
  std::uint32_t channel_errors_ = 0;
  bool closed_ = false;
};

}  // namespace leveret::core::rabbitmq
