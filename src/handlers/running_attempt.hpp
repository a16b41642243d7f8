/// Decides what the end of an attempt means for its job: a result, a retry, a wait, or its death.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "codec/caught.hpp"
#include "handlers/attempt.hpp"

namespace leveret::core {

/// Everything about an attempt that is needed when it ends.
struct running_attempt {
  const run_settings& settings;
  const loop& time;
  job_identity who;
  std::string_view queue;
  std::string_view task;
  std::string_view line;
  std::uint32_t retry_count = 0;
  std::int32_t job_retries = -1;   // the job's own limit; -1: none
  std::int32_t task_retries = -1;  // the task's limit
  std::optional<unix_ms> expires_at = std::nullopt;
  unix_ms started = 0;  // 0: not needed
  bool foreign = false;
  bool catches = false;               // `registered_task::catches_cancel`
  bool shares_failure = false;        // with other jobs of its call, any of which may be the cause
  std::vector<rate_hold> holds = {};  // set by `end`

  /// Returns false if the job has ended without running, because its time is over.
  [[nodiscard]] bool is_in_time(outcome_sink& sink) const;
  /// Returns false if the job has its outcome without running: its cost is invalid, or one of its rates is held.
  [[nodiscard]] bool is_within_limits(const registered_task& of, outcome_sink& sink) const;
  /// Called after the handler has returned. `complete`: `result` is empty or one JSON value.
  void end(outcome_sink& sink, leveret_outcome outcome, std::string_view result, bool complete,
           std::string_view failure, std::int64_t delay_ms, const std::optional<next_attempt>& next) const;
  void end_dead(outcome_sink& sink, const char* reason, std::string_view error, bool ran) const;
  /// Ends the job as expired or cancelled.
  void end_otherwise(outcome_sink& sink, line_fate fate, std::string error, std::uint32_t attempts) const;

  // The parts of `end`.
  [[nodiscard]] std::vector<rate_hold> hold_rates(std::int64_t delay_ms, const std::optional<std::string>& only) const;
  void decide(outcome_sink& sink, leveret_outcome outcome, std::string_view result, bool complete,
              std::string_view failure, std::int64_t delay_ms, const std::optional<next_attempt>& next) const;
  /// The time just after the job's cancellation, for `with_caught`. 0 if it has no new one, or was terminated.
  [[nodiscard]] unix_ms after_cancellation() const;
  /// For a task that catches cancellations. Returns false if the attempt ends as those of other tasks do.
  [[nodiscard]] bool decide_catch(outcome_sink& sink, std::optional<unix_ms> next_start,
                                  const std::optional<next_attempt>& next) const;
  /// Lets the job run again immediately, to undo its work.
  void catch_end(outcome_sink& sink, job_state state, unix_ms since) const;
  void park(outcome_sink& sink, const job_wait& wait) const;
};

}  // namespace leveret::core
