/// What processes tell each other apart from jobs. Two streams, which every reader can read from any point: cancelled
/// jobs (`leveret.control`, read from the start) and the reports of workers (`leveret.workers`, the last minutes).
/// Facts and leaders have their own streams (facts.hpp, leaders.hpp), which are also read and written here. Used on the
/// I/O thread only. Watchers are called on the loop.
///
/// Only servers with a replica of a stream can read it. Servers that joined the cluster later have none. If the
/// connection leads to such a server, it moves to another one.
///
/// Over AMQP, a reader cannot see the end of a stream. So it publishes a mark, and when the mark arrives, it has read
/// everything that was there before.
///
/// A cancelled job is a line as in the contract: `{"task":"leveret.cancel","id":"…","retry_count":0}`. The task is
/// `leveret.terminate` if the process that runs the job should be killed.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/operations.hpp"
#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/stream_writer.hpp"

namespace leveret::core::rabbitmq {

inline constexpr const char* kControlStream = "leveret.control";
inline constexpr const char* kWorkersStream = "leveret.workers";
inline constexpr const char* kFactsStream = "leveret.facts";
inline constexpr const char* kLeadersStream = "leveret.leaders";
/// The header with a message's place in the stream, which the broker sets.
inline constexpr const char* kOffsetHeader = "x-stream-offset";
/// The offset of the first message.
inline constexpr const char* kFromTheStart = "first";
inline constexpr const char* kCancelTask = "leveret.cancel";
inline constexpr const char* kTerminateTask = "leveret.terminate";

/// A stream that is read continuously.
struct followed_stream {
  std::string name;
  std::string offset = kFromTheStart;
  /// Called when reading starts or starts again, from `offset`.
  std::function<void()> on_begin;
  std::function<void(const incoming&)> on_message;
  /// Called with the message that follows everything that was there when reading started.
  std::function<void(const incoming&)> on_current;
  /// Called if the stream could not be read in time. Reading is tried again.
  std::function<void(failure)> on_late;
};

class control {
 public:
  using done = std::function<void(maybe_failure)>;

  control(reactor& r, link& l, link& publishing, loop& to, operations& ops, sender& s, const limits& lim,
          random_source random);

  void cancel(std::vector<cancellation> jobs, done then);
  /// `then` gets a failure if earlier cancellations may be missing. New ones are reported in any case.
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then);
  void publish_report(report r, done then);
  void known(std::string id, std::function<void(std::vector<report>, maybe_failure)> then);
  void follow(followed_stream stream);
  /// Starts to read a followed stream again. When a stream gets another leader, RabbitMQ may silently stop sending to
  /// its readers.
  void read_again(const std::string& stream);
  /// Publishes to a stream. Calls `then` when everything is durable.
  void tell(const std::string& stream, std::vector<message> messages, done then);
  /// Writes waiting messages, if the publishing connection accepts them now.
  void pump();
  [[nodiscard]] bool idle() const noexcept { return writing_ == 0; }
  void close();

 private:
  struct reading;

  void up();
  void declare(const std::string& stream, done then);
  void write(const std::string& stream, std::vector<message> messages, done then);
  void write(const std::string& stream, message m, done then);
  void read(const std::shared_ptr<reading>& r);
  void consume(const std::shared_ptr<reading>& r);
  void await_mark(const std::shared_ptr<reading>& r, const std::string& mark, std::uint64_t last_tag);
  void deliver(const std::shared_ptr<reading>& r, const incoming& message);
  void again(const std::shared_ptr<reading>& r);
  void closed(const std::shared_ptr<reading>& r, std::uint16_t code, const std::string& text);
  void finish(const std::shared_ptr<reading>& r, maybe_failure why);

  reactor& reactor_;
  link& link_;
  link& publishing_;
  loop& loop_;
  operations& operations_;
  sender& sender_;
  const limits limits_;
  const random_source random_;
  std::set<std::string> declared_;
  std::map<std::string, std::shared_ptr<stream_writer>> writers_;  // by stream
  std::set<std::shared_ptr<reading>> readings_;
  std::size_t writing_ = 0;
  std::size_t servers_left_ = 0;  // servers in a row without a replica
  bool closing_ = false;
};

}  // namespace leveret::core::rabbitmq
