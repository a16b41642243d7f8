/// Decides which jobs of a delivery must wait for a permit, and which permits a delivery gives back. Time and random
/// numbers are passed in.
///
/// Each job of a limited task is parked first, as a message of its own. There is no faster way, so there is no race
/// between asking for a permit and waiting for one.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "gates/commands.hpp"
#include "handlers/attempt.hpp"
#include "handlers/registry.hpp"
#include "settling/settling.hpp"
#include "worker/limits/next_permit.hpp"
#include "worker/task_search.hpp"

namespace leveret::core {

/// The permits of a delivery.
struct permit_returns {
  std::vector<release_permit> all;  ///< how to give them back if its job has begun
  permits lasting;                  ///< those that its job keeps through a wait or a retry
};

class task_limits {
 public:
  /// `tasks` may be null, and must outlive this object.
  task_limits(const registry* tasks, std::string default_task);

  /// A task that has limits. Null if there is none.
  [[nodiscard]] const registered_task* any() const noexcept { return limited_.empty() ? nullptr : limited_.front(); }

  /// Whether a job of `m` lacks a permit.
  [[nodiscard]] bool must_wait(const message& m, line_returner& returner) const;
  /// The settlement that parks these jobs. `queue` is where they go when they have a permit, and where the other jobs
  /// of the message go now.
  [[nodiscard]] planned plan_parking(const delivery& d, const std::string& queue, unix_ms now,
                                     const random_source& random, line_returner& returner) const;

  [[nodiscard]] permit_returns returns_of(const delivery& d, const permits& held, line_returner& returner) const;
  /// Whether some task has the limit of this gate.
  [[nodiscard]] bool declares(std::string_view gate) const { return by_gates_.count(limit_of_gate(gate)) != 0; }
  /// The number of permits of a gate's limit. 0 if no task has it.
  [[nodiscard]] std::uint32_t most_of(std::string_view gate) const;
  /// When the last hold of a rate ends that concerns the only job of `m`. 0 if there is none.
  [[nodiscard]] unix_ms held_until(const message& m, const held_rates& holds, line_returner& returner) const;
  /// The task of the first job of `m`. Null if it is unknown.
  [[nodiscard]] const registered_task* task_of(const message& m, line_returner& returner) const;

 private:
  /// The task of the job that `returner` has identified last. Null if it is unknown.
  [[nodiscard]] const registered_task* task_of(const line_returner& returner) const;
  /// What that job of `m` needs.
  [[nodiscard]] needed_permits needs_of(const message& m, std::string_view line, const line_returner& returner) const;

  const registry* tasks_;
  std::string default_task_;
  std::vector<const registered_task*> limited_;
  task_search search_;  // for these tasks
  std::map<std::string_view, const task_limit*> by_gates_;
};

}  // namespace leveret::core
