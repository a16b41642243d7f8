/// Reads one stream on its own channel: first what is there, then what comes. Used on the I/O thread only.
///
/// Over AMQP, a stream has no visible end. So the reader first asks for the last messages, and it is *current* when it
/// has read up to their place. Only if the broker sends nothing, it publishes a *mark*, so that there is a message to
/// wait for. After a lost connection it goes on from its place, unless the stream is another one or has lost that
/// place.
///
/// Only servers with a running replica of a stream can read it, and servers that joined the cluster later have none. So
/// if the shared link leads to such a server, the reader tries all servers with a link of its own. Moving the shared
/// link would return the jobs that a worker holds.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "transports/rabbitmq/amqp/link.hpp"

namespace leveret::core::rabbitmq {

class control;

/// An argument of consumers, and a header that the broker sets.
inline constexpr const char* kOffset = "x-stream-offset";

/// How long a channel may take to start reading or writing a stream. While a server of the cluster is silent, RabbitMQ
/// tries to reach it up to twice for each new channel, and waits 7 s each time. Channels that are replaced sooner would
/// never start.
inline constexpr std::chrono::seconds kChannelStart{20};

void consume_stream(channel& ch, std::string_view stream, const table& from, std::uint16_t prefetch, on_reply then);

struct followed_stream {
  std::string name;
  /// Reads only messages of at most this age, such as "1m", also after a lost connection. Empty: all.
  std::string age;
  /// If set, reading begins near the end. It begins again further back for as long as this returns false.
  std::function<bool()> has_enough;
  /// Called when reading begins, or begins again: earlier messages of this reader do not count any more. May be null.
  std::function<void()> on_begin;
  /// Also called for marks.
  std::function<void(const incoming&, std::int64_t place)> on_message;
  /// Called each time the reader has become current.
  std::function<void()> on_current;
  /// Called each time the reader has lost its channel. May be null.
  std::function<void()> on_behind;
  /// Called once if the reader does not become current. It keeps trying.
  std::function<void(failure)> on_late;
};

class stream_reader final : public channel_events, public std::enable_shared_from_this<stream_reader> {
 public:
  stream_reader(reactor& r, link& l, control& c, const transport_limits& lim, random_source random,
                followed_stream stream)
      : reactor_(r), link_(l), control_(c), limits_(lim), random_(std::move(random)), stream_(std::move(stream)) {}

  /// Finds the end of the stream, and reads up to it. Call it at first, and for each new connection.
  void catch_up();
  /// Call it if a message does not come. A reader that is already catching up goes on, or it might never finish.
  void miss_message();
  /// As `catch_up`, but without going on from its place.
  void begin_again();
  /// Ends reading. Afterwards nothing is called.
  void stop();
  /// Calls `on_late` unless the reader is current, and stops.
  void close();

  void on_deliver(incoming&& message) override;
  void on_cancelled() override;
  void on_closed(std::uint16_t code, const std::string& text) override;

 private:
  using time = reactor::clock::time_point;
  enum class phase { waiting, declaring, finding_end, catching_up, current, stopped };

  /// Wraps a callback, which does nothing if the reader has left its channel since.
  template <class F>
  auto in_this_attempt(F then);
  void leave_channel();
  void consume(const table& from, std::uint16_t prefetch);
  void on_started();
  void consume_from(std::int64_t place);
  void after_deliveries(std::function<void()> then);
  void find_end();
  void read_to_end();
  void begin();
  void mark_if_silent();
  void take(const incoming& message, std::int64_t place);
  void reach_end();
  void replace_quiet_channel(reactor::clock::duration quiet, std::chrono::milliseconds step);
  void watch();
  void find_replica();
  void close_own_link();
  [[nodiscard]] link& used_link() const noexcept { return own_link_ != nullptr ? *own_link_ : link_; }
  void try_again();
  void fail(failure why);

  reactor& reactor_;
  link& link_;
  control& control_;
  const transport_limits& limits_;
  const random_source random_;
  const followed_stream stream_;

  phase phase_ = phase::waiting;
  std::uint64_t attempt_ = 0;
  link* own_link_ = nullptr;       // belongs to `control_`
  std::size_t servers_tried_ = 0;  // with `own_link_`
  std::shared_ptr<channel> channel_;
  std::uint64_t last_tag_ = 0;  // 0: the channel has delivered nothing
  bool ack_armed_ = false;
  bool is_starting_ = false;  // the broker has not yet answered the channel's request to consume
  int late_starts_ = 0;       // channels that did not start in time, since the reader was last current

  std::int64_t end_ = -1;    // the place to reach
  std::int64_t back_ = 0;    // with `has_enough`: reading began this many messages before the end
  std::int64_t from_ = 0;    // that place
  std::int64_t first_ = -1;  // the first place that was read since
  std::int64_t place_ = -1;  // the last one
  std::string place_id_;     // the id of its message
  bool checks_place_ = false;

  reactor::timer_id timer_ = 0;
  time last_news_;     // the last message, or the moment when the reader fell behind
  time last_attempt_;  // the last channel
  bool behind_ = false;
  bool told_late_ = false;
  std::uint32_t failures_ = 0;
  std::string problem_;
};

}  // namespace leveret::core::rabbitmq
