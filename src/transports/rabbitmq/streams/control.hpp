/// Declares, writes and reads the streams in which processes tell each other what is not a job: cancellations.hpp,
/// reports.hpp, facts.hpp and leaders.hpp. Used on the I/O thread only.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/operations.hpp"
#include "transports/rabbitmq/streams/stream_reader.hpp"
#include "transports/rabbitmq/streams/stream_writer.hpp"

namespace leveret::core::rabbitmq {

inline constexpr const char* kControlStream = "leveret.control";
inline constexpr const char* kCancelledStream = "leveret.cancelled";
inline constexpr const char* kWorkersStream = "leveret.workers";
inline constexpr const char* kFactsStream = "leveret.facts";
inline constexpr const char* kLeadersStream = "leveret.leaders";
inline constexpr const char* kNeedsStreams = "Workers need a RabbitMQ with streams, which Amazon MQ does not support";
inline constexpr const char* kStartsNoJob = "; this worker starts no job until it can read that";
/// The remedy if a stream has lost messages that are still needed.
inline constexpr const char* kStreamPolicy =
    "a policy with max-age or max-length-bytes does that: see rabbitmqctl list_policies, and run leveret setup";

/// Whether a host name is one of Amazon MQ's.
[[nodiscard]] bool is_amazon_mq(std::string_view host);

class control {
 public:
  using done = std::function<void(maybe_failure)>;

  control(reactor& r, link& l, link& publishing, loop& to, operations& ops, const transport_limits& lim,
          random_source random);

  /// Publishes to a stream. Messages without an id get one. Calls `then` when everything is durable.
  void tell(const std::string& stream, std::vector<message> messages, done then);
  void tell(const std::string& stream, message m, done then);
  /// Makes a reader, which begins at the end of the round. It exists until `forget` or `close`.
  std::shared_ptr<stream_reader> follow(followed_stream stream);
  void forget(const std::shared_ptr<stream_reader>& reader);
  /// Passes a text to `transport_limits::warn`.
  void warn(const char* event, std::string text);
  /// Warns if the broker at this host is known to have no streams.
  void warn_of_host(const std::string& host);
  /// Writes waiting messages, if the publishing connection accepts them now.
  void pump();
  [[nodiscard]] bool idle() const noexcept { return writing_ == 0; }
  void close();
  /// Whether the links of readers have ended.
  [[nodiscard]] bool ended() const;
  void cut();

  // ---- for readers ----

  void declare(const std::string& stream, done then);
  /// After `declare`: false if the stream may not run yet, so that it must be declared again.
  [[nodiscard]] bool can_be_read(const std::string& stream) const { return declared_.count(stream) != 0; }
  /// The stream may be gone, so it is declared again before its next use.
  void doubt(const std::string& stream) { declared_.erase(stream); }
  /// Whether the broker accepts no messages now.
  [[nodiscard]] bool blocked() const noexcept { return publishing_.blocked(); }
  /// Connects a link for one reader. Use it until `close_link`.
  [[nodiscard]] link& open_link(std::function<void()> on_up);
  void close_link(link& own);

 private:
  void write(const std::string& stream, std::vector<message> messages, bool may_repeat, const done& then);

  reactor& reactor_;
  link& link_;
  link& publishing_;
  loop& loop_;
  operations& operations_;
  const transport_limits limits_;
  const random_source random_;
  std::set<std::string> declared_;
  std::map<std::string, std::shared_ptr<stream_writer>> writers_;  // by stream
  std::set<std::shared_ptr<stream_reader>> readers_;
  std::size_t writing_ = 0;
  std::vector<std::unique_ptr<link>> own_links_;
  bool closed_ = false;
};

}  // namespace leveret::core::rabbitmq
