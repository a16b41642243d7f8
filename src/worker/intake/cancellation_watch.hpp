/// Tells the pool up to when the worker knows the cancellations (ADR 15). Used on the loop only.
///
/// While the loop turns, the transport reports cancellations as they come. If the loop has stood still, for example in
/// a suspended process, some may wait unread. Then the time stays old, and no job starts, until they are read.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <utility>

#include "handlers/call_frame.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

class cancellation_watch {
 public:
  static constexpr std::chrono::milliseconds kTick{100};
  /// After this time without an answer, jobs start as in any worker that is cut off from its broker.
  static constexpr std::chrono::seconds kPatience{30};
  /// A reading during which the loop stood still is repeated. Not forever, or a starved loop would stop all jobs.
  static constexpr int kMostReadings = 3;
  /// A worker begins to store a job's result within this time, even if other jobs of its message go on.
  static constexpr std::chrono::seconds kResultDelay{2};

  /// `now` is `coarse_wall_now`. `read` calls `control::watch_cancelled`.
  cancellation_watch(loop& l, log_sink& log, std::function<unix_ms()> now, std::function<void(transport::done)> read,
                     std::function<void(unix_ms)> set_known_at)
      : loop_(l), log_(log), now_(std::move(now)), read_(std::move(read)), set_known_at_(std::move(set_known_at)) {}

  /// Reads the earlier cancellations, calls `then`, and goes on for as long as the loop does.
  void start(transport::done then);
  /// The worker has got the cancellation with this `cancelled_job::number`, and all before it.
  void hear_of(std::int64_t number) noexcept { heard_ = number; }
  /// The number of the last cancellation that is `kResultDelay` old here. A job that it or an earlier one names is
  /// running, or has its result on the way, or will never start.
  [[nodiscard]] std::int64_t last_applied() const noexcept { return applied_; }

 private:
  void tick();
  /// Whether the loop has stood still since the last call.
  [[nodiscard]] bool has_stood_still();
  void catch_up(int readings);

  loop& loop_;
  log_sink& log_;
  const std::function<unix_ms()> now_;
  const std::function<void(transport::done)> read_;
  const std::function<void(unix_ms)> set_known_at_;
  std::int64_t heard_ = 0;
  std::int64_t heard_at_tick_ = 0;
  std::int64_t applied_ = 0;
  unix_ms last_turn_ = 0;
  bool reading_ = false;
  bool outdated_ = false;                // the loop has stood still since the reading began
  std::chrono::milliseconds waited_{0};  // in ticks, so that a further suspension does not count
};

}  // namespace leveret::core
