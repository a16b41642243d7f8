/// Compares this machine's clock with the broker's, which AMQP does not show. Used on the I/O thread only.
///
/// A stream can be read from an age or from a time, and the broker applies both to its own timestamps. So the check
/// finds a new report by its age. Reading from a little earlier by our clock must then include that report, and reading
/// from a little later must not. Each of the three readings takes one message.
#pragma once

#include <cstdint>
#include <memory>

#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {

class clock_check final : public channel_events, public std::enable_shared_from_this<clock_check> {
 public:
  clock_check(link& l, control& c, const loop& clock) : link_(l), control_(c), loop_(clock) {}

  /// Call this when a report was written. Checks once an hour, and logs `clock_skew`.
  void start_if_due();
  void on_deliver(incoming&& message) override;

 private:
  enum class reading { by_age, earlier, later };
  void read(reading next, const table& from);

  link& link_;
  control& control_;
  const loop& loop_;
  std::shared_ptr<channel> channel_;
  reading reading_ = reading::by_age;
  reactor::clock::time_point due_;
  unix_ms began_ = 0;
  std::int64_t report_ = 0;  // its offset
};

}  // namespace leveret::core::rabbitmq
