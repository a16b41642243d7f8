/// Ends cancelled jobs that have returned to a paused queue. Their canceller has left them to the worker that had them,
/// and that worker has heard of it too late or was killed. Otherwise they would stay until the pause ends. Used on the
/// loop only.
#pragma once

#include <cstddef>
#include <deque>
#include <map>
#include <string>
#include <vector>

#include "transports/early_ends.hpp"
#include "worker/intake/consumed_queues.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class paused_cancellations {
 public:
  paused_cancellations(tracker_context& c, const consumed_queues& queues) : c_(c), queues_(queues) {}

  /// Looks for a cancelled job soon, if a queue is paused then.
  void hear_of(const cancelled_job& job);
  /// Looks again for the jobs of recent cancellations, which may have returned since.
  void hear_of_pause();

 private:
  [[nodiscard]] bool is_recent(const cancelled_job& job) const;
  void forget_old();
  void look_soon();
  void look();
  void take_out(const found_messages& found);
  [[nodiscard]] bool is_paused(const std::string& queue) const;
  [[nodiscard]] bool may_end(const waiting_job& job, const std::map<std::string, unix_ms>& cancelled) const;
  void store(const std::vector<early_end>& ends, const std::vector<std::string>& jobs);

  tracker_context& c_;
  const consumed_queues& queues_;
  std::deque<cancelled_job> recent_;
  std::deque<std::string> jobs_;
  std::size_t due_ = 0;  // of `jobs_`, for the current look
  bool is_looking_ = false;
};

}  // namespace leveret::core
