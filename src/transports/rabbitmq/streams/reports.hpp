/// Reports on RabbitMQ. Those of workers are in the stream `leveret.workers`, of which readers need the last 15 s.
/// The progress of a job goes to the program that sent it. Used on the I/O thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/clock_check.hpp"
#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {

class stream_reports {
 public:
  stream_reports(link& consuming, control& c, sender& s, const loop& l)
      : control_(c), sender_(s), loop_(l), clock_(std::make_shared<clock_check>(consuming, c, l)) {}

  void publish(const report& r, const control::done& then);
  /// The latest reports of workers. An empty `id` means all. `past`: also expired ones, of the last hour.
  void read(std::string id, bool past, std::function<void(std::vector<report>, maybe_failure)> then);

 private:
  control& control_;
  sender& sender_;
  const loop& loop_;
  const std::shared_ptr<clock_check> clock_;
};

}  // namespace leveret::core::rabbitmq
