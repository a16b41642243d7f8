/// One AMQP 0-9-1 connection with its channels, on the I/O thread: login, heartbeats, calls and replies, message
/// content. It never blocks. Output is written when the socket accepts it.
///
/// A connection object is used once. When the connection is lost, every open call is answered with `lost`, every
/// channel is informed, and the object is dropped. `link` creates the next one.
#pragma once

#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <unordered_map>
#include <vector>

#include "net/reactor.hpp"
#include "net/socket.hpp"
#include "transports/rabbitmq/amqp/url.hpp"
#include "transports/rabbitmq/amqp/wire.hpp"
#include "transports/transport.hpp"

namespace leveret::core::rabbitmq {

using net::pollable;
using net::reactor;

class connection;

/// A received message, from basic.deliver, basic.return or basic.get-ok.
struct incoming {
  std::uint64_t tag = 0;
  bool redelivered = false;
  std::uint32_t left = 0;        ///< basic.get-ok: the ready messages behind it
  std::uint16_t reply_code = 0;  ///< of a returned message
  std::string reply_text;
  std::string routing_key;
  properties props;
  body data;
};

/// The outcome of a call. `refused`: the broker closed the channel with `code` and `text`.
struct call_result {
  enum class kind { done, refused, lost } how = kind::done;
  std::uint16_t code = 0;
  std::string text;
  const amqp_method_t* method = nullptr;  ///< the reply; valid only during the callback
  incoming* message = nullptr;            ///< basic.get-ok: the message; valid only during the callback

  [[nodiscard]] bool done() const noexcept { return how == kind::done; }
};
/// The remedy if the broker refused something with `code` and `text` because a permission is missing: the one that the
/// text names, or else `permission`. Empty for other causes. See access.cpp.
[[nodiscard]] std::string access_remedy(std::uint16_t code, std::string_view text, std::string_view permission);

using on_reply = std::function<void(const call_result&)>;

/// The events of a channel.
class channel_events {
 public:
  channel_events() = default;
  channel_events(const channel_events&) = delete;
  channel_events& operator=(const channel_events&) = delete;
  virtual ~channel_events() = default;
  // An override may keep the message.
  virtual void on_deliver(incoming&&) {}
  virtual void on_returned(incoming&&) {}
  virtual void on_confirm(std::uint64_t /*tag*/, bool /*multiple*/, bool /*acked*/) {}
  virtual void on_cancelled() {}
  /// The last event. Either the broker closed the channel (with its code), or the connection is lost (code 0).
  virtual void on_closed(std::uint16_t /*code*/, const std::string& /*text*/) {}
};

/// One channel. Calls are sent without waiting for earlier replies, which come in the same order.
class channel : public std::enable_shared_from_this<channel> {
 public:
  [[nodiscard]] bool open() const noexcept { return state_ == state::open; }
  /// Sends a method that has a reply.
  void call(amqp_method_number_t id, void* method, on_reply then);
  /// Sends a method without a reply.
  void send(amqp_method_number_t id, void* method);
  [[nodiscard]] bool publish(std::string_view exchange, std::string_view routing_key, const properties& props,
                             const body& data);
  void ack(std::uint64_t tag, bool multiple);
  /// Returns a message to its queue.
  void requeue(std::uint64_t tag);
  /// Rejects a message, so that its queue dead-letters it.
  void pass_on(std::uint64_t tag);
  /// How many frames `ack`, `requeue` and `pass_on` have sent.
  [[nodiscard]] std::uint64_t settling_frames() const noexcept { return settling_frames_; }
  /// Closes the channel. Open calls are answered with `lost`, and no more events come. Unsettled deliveries return to
  /// their queues.
  void close();

 private:
  friend class connection;
  enum class state { open, closing, closed };

  channel(connection& owner, std::uint16_t id, std::weak_ptr<channel_events> events)
      : owner_(&owner), id_(id), events_(std::move(events)) {}
  void end(call_result::kind how, std::uint16_t code, const std::string& text);
  void reply(const amqp_method_t* method, incoming* message);

  connection* owner_;  // null if closed
  const std::uint16_t id_;
  std::weak_ptr<channel_events> events_;
  state state_ = state::open;
  std::deque<on_reply> calls_;
  std::uint64_t settling_frames_ = 0;

  // The message that is being received, if any.
  enum class content { none, header, body } content_ = content::none;
  amqp_method_number_t content_method_ = 0;
  incoming message_;
  std::size_t body_filled_ = 0;
};

/// What the broker has refused at a login.
enum class refusal { none, password, certificate };

class connection final : public pollable, public std::enable_shared_from_this<connection> {
 public:
  struct events {
    std::function<void()> on_open;
    /// Called once, also if the connection never opened. The failure's `text` has only the cause.
    std::function<void(failure)> on_lost;
    std::function<void(bool blocked, std::string reason)> on_blocked;
  };

  connection(reactor& r, const endpoint& where, const transport_limits& lim, std::string purpose);
  ~connection() override;

  void open(events e);
  [[nodiscard]] bool is_open() const noexcept { return state_ == state::open; }
  [[nodiscard]] refusal refused() const noexcept { return refused_; }
  /// The broker's description of itself: "RabbitMQ 3.10.8".
  [[nodiscard]] const std::string& server() const noexcept { return server_; }
  /// Returns null if no channel is free. Keeps only a weak pointer to `events`.
  [[nodiscard]] std::shared_ptr<channel> open_channel(std::weak_ptr<channel_events> events = {});
  /// Closes the connection politely. `on_lost` is called when the broker has answered, or when the connection breaks.
  void close();
  /// Closes the connection immediately, without informing the broker. Calls `on_lost`.
  void cut(const std::string& why) { lose({errc::closed, why}); }
  /// Output that the socket has not accepted yet.
  [[nodiscard]] std::size_t unwritten() const noexcept { return out_.size(); }

  [[nodiscard]] std::pair<int, short> prepare() override;
  void ready(short events) override;

 private:
  friend class channel;
  enum class state { connecting, starting, tuning, opening, open, closing, lost };

  void progress();
  void arm_heartbeat();
  void flush();
  void read();
  [[nodiscard]] bool parse();
  void frame(std::uint8_t type, std::uint16_t id, std::string_view payload);
  void connection_method(const amqp_method_t& method);
  void channel_method(channel& ch, const amqp_method_t& method);
  void content_header(channel& ch, std::string_view payload);
  void content_done(channel& ch);
  void start_ok(const amqp_connection_start_t& start);
  void server_closed(std::uint16_t code, const std::string& text);
  void lose(failure why);
  void broken(const std::string& what) { lose({errc::broker_unavailable, "the broker broke the protocol: " + what}); }
  void send_method(std::uint16_t channel, amqp_method_number_t id, void* method);

  reactor& reactor_;
  const endpoint where_;
  const std::string purpose_;
  const std::string client_name_;
  std::chrono::seconds heartbeat_;
  net::socket socket_;
  events events_;
  state state_ = state::connecting;
  bool is_external_ = false;  // the certificate is the login
  refusal refused_ = refusal::none;
  std::string server_;
  std::uint32_t frame_max_ = 4096;
  std::uint16_t channel_max_ = 2047;

  output out_;
  bool write_blocked_ = false;
  std::vector<char> in_;
  std::size_t in_begin_ = 0;
  std::size_t in_end_ = 0;
  // A body frame is copied or read directly to the message's body.
  channel* body_channel_ = nullptr;
  std::size_t body_left_ = 0;  // of the frame
  bool body_end_ = false;      // the frame's end byte is next

  std::unordered_map<std::uint16_t, std::shared_ptr<channel>> channels_;
  std::uint16_t next_channel_ = 1;
  reactor::clock::time_point last_read_;
  reactor::clock::time_point last_write_;
  reactor::timer_id timer_ = 0;
};

}  // namespace leveret::core::rabbitmq
