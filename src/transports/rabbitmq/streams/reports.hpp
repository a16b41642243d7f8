/// Reports on RabbitMQ. Those of workers are in the stream `leveret.workers`, of which readers need the last minute.
/// The progress of a job goes to the program that sent it. Used on the I/O thread only.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {

class stream_reports {
 public:
  stream_reports(reactor& r, control& c, sender& s, publisher& p, const loop& l)
      : reactor_(r), control_(c), sender_(s), publisher_(p), loop_(l) {}

  void publish(const report& r, const control::done& then);
  /// As transport::push_results.
  void push(const std::vector<result_chunk>& results, const std::function<void()>& then);
  /// The latest reports of workers. An empty `id` means all. `past`: also expired ones, of the last hour.
  void read(std::string id, bool past, std::function<void(std::vector<report>, maybe_failure)> then);

 private:
  void push_until(reactor::clock::time_point deadline, std::vector<outgoing> all, const std::function<void()>& then);

  reactor& reactor_;
  control& control_;
  sender& sender_;
  publisher& publisher_;
  const loop& loop_;
};

}  // namespace leveret::core::rabbitmq
