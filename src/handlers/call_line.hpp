/// How a call of a batch task passes through a pool: as a message with one line, so that pools run it, time it and kill
/// it as they do any job. It never reaches a broker. See docs/adr/0069-a-call-is-one-job-for-the-pool.md.
///
///     line = head (RS wish job)*
///
/// The head is a job without arguments. It has the task, the time limits, and the headers that all jobs share. RS is
/// the byte 0x1e, which JSON cannot contain. Each job has an explicit id. The outcomes come back as the text of one
/// failed_line with `line_fate::call_ended`.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "handlers/attempt.hpp"

namespace leveret::core {

/// The reply address that marks the message of a call.
inline constexpr std::string_view kCallReply = "leveret.call";
inline constexpr char kBeforeJob = '\x1e';

/// Who needs a job's result.
enum class result_wish : char { none = '0', notice = '1', sender = '2' };

/// Any other line is its own head.
[[nodiscard]] inline std::string_view head_of_call(std::string_view line) {
  return line.substr(0, line.find(kBeforeJob));
}

struct job_outcome {
  std::uint32_t place = 0;  ///< in the call, from 0
  bool succeeded = false;
  std::string result;
  failed_line failure;  ///< `started` is set in any case
  std::uint32_t attempts = 0;
};

/// Writes the outcomes of the jobs of a call.
class call_outcomes final : public outcome_sink {
 public:
  /// The next outcome is that of this job.
  call_outcomes& of(std::uint32_t place) noexcept {
    place_ = place;
    return *this;
  }
  void succeeded(const job_identity& who, std::string_view json, unix_ms started) override;
  void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
              std::uint32_t attempts) override;
  std::unique_ptr<outcome_sink> park() override { return nullptr; }  // only the whole call goes on without a thread
  [[nodiscard]] std::string take() { return std::exchange(text_, {}); }

 private:
  std::string text_;
  std::uint32_t place_ = 0;
};

[[nodiscard]] std::vector<job_outcome> read_outcomes(std::string_view text);

}  // namespace leveret::core
