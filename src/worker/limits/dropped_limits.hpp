/// Lifts the limits with `until_end` that a deployment has removed. Any other limit is lifted when a job with its
/// permit runs, but these jobs may be parked for years. So may those of a rate, but of them it only warns: this worker
/// may be the older version, and would start them all at once.
///
/// It also applies the numbers that a deployment has raised, because no job may ask a used-up limit for a long time.
/// Used on the loop only.
#pragma once

#include <cstdint>
#include <functional>
#include <set>
#include <string>
#include <vector>

#include "transports/transport.hpp"
#include "worker/intake/pauses.hpp"
#include "worker/limits/limits.hpp"

namespace leveret::core {

class dropped_limits {
 public:
  /// `queues` are those of the worker. All arguments must outlive this object.
  dropped_limits(transport& broker, loop& events, log_sink& log, const pauses& facts,
                 const std::vector<std::string>& queues, const registry& tasks, const std::string& default_task)
      : broker_(broker), events_(events), log_(log), facts_(facts), queues_(queues), limits_(&tasks, default_task) {}

  /// Looks now, and then from time to time, because workers that still have a limit set it again.
  void follow();
  /// Asks the store nothing unless a job of these queues has had a limit. What fails is left to the next look.
  void look(const std::function<void()>& then);
  void stop() noexcept { stopped_ = true; }

 private:
  void look_behind(const std::string& name, const std::function<void()>& then, std::size_t gates = 1);
  /// For the keys of a declared limit at which jobs wait, behind the gate `after`.
  void raise_numbers(const std::string& limit, const std::string& after, const std::function<void()>& then);
  void warn_of_rate(const gate_info& gate);
  void check(const gate_info& gate, const std::function<void()>& then);

  transport& broker_;
  loop& events_;
  log_sink& log_;
  const pauses& facts_;
  const std::vector<std::string>& queues_;
  const task_limits limits_;
  line_returner returner_{};
  std::set<std::string> named_;  // the rates of which it has warned, by `behind_limit`
  std::uint64_t looks_ = 0;      // by `follow`
  bool stopped_ = false;
};

}  // namespace leveret::core
