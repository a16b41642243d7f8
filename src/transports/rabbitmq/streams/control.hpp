/// Declares, writes and reads the streams in which processes tell each other what is not a job: cancellations.hpp,
/// reports.hpp, facts.hpp and leaders.hpp. Used on the I/O thread only.
///
/// Only servers with a replica of a stream can read it. Servers that joined the cluster later have none. If the
/// connection leads to such a server, it moves to another one.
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
/// The remedy if a stream has lost messages that are still needed.
inline constexpr const char* kStreamPolicy =
    "a policy with max-age or max-length-bytes does that: see rabbitmqctl list_policies, and run leveret setup";

/// Whether a host name is one of Amazon MQ's.
[[nodiscard]] bool is_amazon_mq(std::string_view host);

class control {
 public:
  using done = std::function<void(maybe_failure)>;

  control(reactor& r, link& l, link& publishing, loop& to, operations& ops, const limits& lim, random_source random);

  /// Publishes to a stream. Messages without an id get one. Calls `then` when everything is durable.
  void tell(const std::string& stream, std::vector<message> messages, done then);
  void tell(const std::string& stream, message m, done then);
  /// Makes a reader, which begins at the end of the round. It exists until `forget` or `close`.
  std::shared_ptr<stream_reader> follow(followed_stream stream);
  void forget(const std::shared_ptr<stream_reader>& reader);
  /// Passes a text to `limits::warn`.
  void warn(const char* event, std::string text);
  /// Warns if the broker at this host is known to have no streams.
  void warn_of_host(const std::string& host);
  /// Writes waiting messages, if the publishing connection accepts them now.
  void pump();
  [[nodiscard]] bool idle() const noexcept { return writing_ == 0; }
  void close();

  // ---- for readers ----

  void declare(const std::string& stream, done then);
  /// The stream may be gone, so it is declared again before its next use.
  void doubt(const std::string& stream) { declared_.erase(stream); }
  /// Whether the broker accepts no messages now.
  [[nodiscard]] bool blocked() const noexcept { return publishing_.blocked(); }
  /// Leaves a server that has no replica of the stream. Returns false if no other server is left to try.
  [[nodiscard]] bool leave_server(const std::string& stream);
  void has_read(const std::string& stream) { servers_left_.erase(stream); }

 private:
  void write(const std::string& stream, std::vector<message> messages, bool may_repeat, const done& then);

  reactor& reactor_;
  link& link_;
  link& publishing_;
  loop& loop_;
  operations& operations_;
  const limits limits_;
  const random_source random_;
  std::set<std::string> declared_;
  std::map<std::string, std::shared_ptr<stream_writer>> writers_;  // by stream
  std::set<std::shared_ptr<stream_reader>> readers_;
  std::size_t writing_ = 0;
  std::map<std::string, std::size_t> servers_left_;  // by stream: servers in a row without a replica
  bool closed_ = false;
};

}  // namespace leveret::core::rabbitmq
