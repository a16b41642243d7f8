/// Decides when a consumer lets jobs and settlements *gather* for its next round, which costs the server as much as
/// several sends. docs/adr/0092-single-jobs-on-postgresql.md has the reasons. Times are passed in.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>

namespace leveret::core::postgresql {

/// The notification by which a program says that it waits for a result. Earlier releases take it for one about a queue
/// that they do not have.
inline constexpr const char* kCallerWaits = "!waits 0 0";
inline constexpr std::chrono::seconds kAnnounceWaitEvery{2};

class gathering {
 public:
  using moment = std::chrono::steady_clock::time_point;

  /// Under steady load, a round has taken the last `taken` messages of its queues.
  void on_emptied(std::int64_t taken, moment now) {
    if (taken > 1 && !is_on() && now >= hurries_until_) until_ = now + std::min(taken * kForEachMessage, kAtMost);
  }
  /// A program or a job waits for the end of a job.
  void hurry(moment now) {
    hurries_until_ = now + 2 * kAnnounceWaitEvery;
    until_ = std::min(until_, now);
  }
  void on_look() { until_ = {}; }

  /// While this is true, the consumer owes a look at `until`.
  [[nodiscard]] bool is_on() const { return until_ != moment(); }
  [[nodiscard]] moment until() const { return until_; }

 private:
  static constexpr std::chrono::milliseconds kForEachMessage{2};
  static constexpr std::chrono::milliseconds kAtMost{10};

  moment until_;
  moment hurries_until_;
};

}  // namespace leveret::core::postgresql
