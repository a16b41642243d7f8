/// Writes to one stream, with confirmations, on its own channel. Used on the I/O thread only.
///
/// When a stream gets another leader, the broker sends it all unconfirmed messages again, with numbers, so that nothing
/// is stored twice. Before RabbitMQ 4.0, it confuses the channel's numbers with those of the stream. If the channel
/// also serves other queues, its numbers are higher. Then later messages on this channel look like duplicates: they are
/// confirmed, but not stored. On a channel that serves a single stream, both numbers are the same.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"

namespace leveret::core::rabbitmq {

class stream_writer final : public channel_events, public std::enable_shared_from_this<stream_writer> {
 public:
  using done = std::function<void(maybe_failure)>;

  stream_writer(reactor& r, link& publishing, std::string stream)
      : reactor_(r), link_(publishing), stream_(std::move(stream)) {}

  /// Calls `then` when all messages are durable, or with the reason why that is unknown if the broker confirms nothing
  /// for a while. Unconfirmed messages are sent again after a lost connection, so the stream may have a message twice.
  void write(std::vector<message> messages, done then);
  /// Sends what may be sent now. Call it when the state of the connection has changed.
  void pump();
  /// Answers all calls as closed.
  void close();

  void on_returned(incoming&& message) override;
  void on_confirm(std::uint64_t tag, bool multiple, bool acked) override;
  void on_closed(std::uint16_t code, const std::string& text) override;

 private:
  struct call {
    std::size_t left = 0;  // unconfirmed messages; 0: answered
    done then;
    reactor::timer_id timer = 0;
  };
  struct item {
    properties props;
    body data;
    std::shared_ptr<call> of;  // null: confirmed
  };

  void answer(call& c, maybe_failure why);
  void fail_all(const failure& why);
  void late(const std::shared_ptr<call>& c);
  void leave_channel();

  reactor& reactor_;
  link& link_;
  const std::string stream_;
  std::shared_ptr<channel> channel_;
  std::deque<item> items_;  // the first `sent_` ones are on the channel, with tags from `first_tag_`
  std::size_t sent_ = 0;
  std::uint64_t first_tag_ = 1;
  reactor::clock::time_point last_confirmed_;
  reactor::clock::time_point keeps_channel_until_;
};

}  // namespace leveret::core::rabbitmq
