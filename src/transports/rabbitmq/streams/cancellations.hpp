/// Cancellations on RabbitMQ (ADR 52). Used on the I/O thread only. Watchers are called on the loop.
///
/// A cancelled job is a line as in the contract: `{"task":"leveret.cancel","id":"…","retry_count":0}`. The task is
/// `leveret.terminate` if the process that runs the job should be killed.
///
/// Each message goes to two streams. `leveret.cancelled` keeps it forever. `leveret.control` keeps it for 30 days, and
/// is the only one that older versions know. Workers read both, and copy what they find only in the second.
#pragma once

#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <unordered_set>
#include <vector>

#include "codec/codec.hpp"
#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {

class cancellations {
 public:
  using done = control::done;

  cancellations(reactor& r, link& l, control& c, loop& to, random_source random);

  void cancel(const std::vector<cancellation>& jobs, done then);
  /// `then` gets a failure if earlier cancellations could not be read. Reading goes on in any case. A further call
  /// reads up to the present end of the streams.
  void watch(std::function<void(cancelled_job)> on_cancelled, done then);
  [[nodiscard]] bool watched() const noexcept { return on_cancelled_ != nullptr; }
  /// Why the watcher may not know all cancellations. Empty if it does.
  [[nodiscard]] const std::string& problem() const noexcept { return problem_; }
  /// `then` is called whenever `problem` has changed.
  void on_problem(std::function<void()> then) { on_problem_ = std::move(then); }
  /// Copies what only `leveret.control` has, without waiting any longer.
  void copy();

 private:
  void follow(const char* stream, std::function<void(const incoming&, std::int64_t)> on_message);
  void take_kept(const incoming& m, std::int64_t place);
  void take_recent(const incoming& m);
  /// Passes on the jobs of a message. Returns false if it has none.
  bool pass_on(const incoming& m);
  void copy_later();
  void become_current(const std::string& stream);
  void set_problem(std::string text);

  reactor& reactor_;
  control& control_;
  loop& loop_;
  const random_source random_;
  line_codec codec_;
  std::shared_ptr<std::function<void(cancelled_job)>> on_cancelled_;
  done then_;  // of `watch`
  std::function<void()> on_problem_;
  std::string problem_;
  std::map<std::string, std::shared_ptr<stream_reader>> followed_;
  std::set<std::string> current_;
  bool has_first_ = false;  // the first message of `leveret.cancelled` was read
  // By the hash of their id and body:
  std::unordered_set<std::size_t> copied_;
  std::map<std::size_t, message> to_copy_;
  bool copy_armed_ = false;
};

}  // namespace leveret::core::rabbitmq
