/// Tells the pool up to when the worker knows the cancellations (ADR 15). Used on the loop only.
///
/// While the loop turns, the transport reports cancellations as they come. If the loop has stood still, for example in
/// a suspended process, some may wait unread. Then the time stays old, and no job starts, until they are read.
#pragma once

#include <chrono>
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

  /// `now` is `coarse_wall_now`. `read` calls `control::watch_cancelled`.
  cancellation_watch(loop& l, log_sink& log, std::function<unix_ms()> now, std::function<void(transport::done)> read,
                     std::function<void(unix_ms)> set_known_at)
      : loop_(l), log_(log), now_(std::move(now)), read_(std::move(read)), set_known_at_(std::move(set_known_at)) {}

  /// Reads the earlier cancellations, calls `then`, and goes on for as long as the loop does.
  void start(transport::done then);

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
  unix_ms last_turn_ = 0;
  bool reading_ = false;
  bool outdated_ = false;                // the loop has stood still since the reading began
  std::chrono::milliseconds waited_{0};  // in ticks, so that a further suspension does not count
};

}  // namespace leveret::core
