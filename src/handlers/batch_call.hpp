/// The jobs of one call of a batch task. Each has a frame of its own, from which the handler reads its argument and to
/// which it writes its outcome. Each then ends as the job of any task does (running_attempt.hpp).
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "handlers/call_line.hpp"
#include "handlers/running_attempt.hpp"

namespace leveret::core {

/// Used by one thread at a time. It can be used for many calls, which saves making parsers.
class batch_call {
 public:
  /// `settings` and `l` must outlive it.
  batch_call(const run_settings& settings, const loop& l) : settings_(settings), loop_(l) {}

  /// Begins a call with the jobs that follow the head of a call's line. `of_call` is the frame of that head.
  void begin(const registered_task& task, const leveret_call& of_call, std::string_view jobs);
  /// Begins a call for the job of `of_call` alone, which may start.
  void begin_alone(const registered_task& task, const leveret_call& of_call, const job_identity& who);

  /// The frames of the jobs that may run. The others have their outcomes.
  [[nodiscard]] const std::vector<leveret_call*>& frames() const noexcept { return frames_; }

  /// Reports one outcome to `sink`, for the call's line. The other arguments say how the handler has ended, which
  /// counts for the jobs that have no outcome of their own.
  void end(outcome_sink& sink, leveret_outcome outcome, std::string_view failure, std::int64_t delay_ms,
           const std::optional<next_attempt>& next);

 private:
  struct member {
    line_codec codec;
    decoded_job job;
    leveret_call frame;
    std::string id;
    std::uint32_t place = 0;
  };

  void reset(const registered_task& task, const leveret_call& of_call);
  /// Reads a line into the first member that is not in `frames_`. Null if the codec refuses it.
  member* read(std::string_view line, const leveret_call& of_call);
  [[nodiscard]] running_attempt attempt_of(const member& m) const;

  const run_settings& settings_;
  const loop& loop_;
  const registered_task* task_ = nullptr;
  std::string queue_;
  unix_ms started_ = 0;
  std::vector<std::unique_ptr<member>> members_;  // those of `frames_` come first
  std::vector<leveret_call*> frames_;
  call_outcomes outcomes_;
  bool is_alone_ = false;  // the line is that of the job itself, whose sender knows it by the next two
  std::string result_id_;
  std::uint32_t result_line_ = 0;
};

}  // namespace leveret::core
