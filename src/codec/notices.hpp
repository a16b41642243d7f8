/// Writes notices of ended jobs, as described in contracts/README.md.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "codec/codec.hpp"
#include "codec/text_buffer.hpp"

namespace leveret::core {

/// The task of notices of jobs that have ended.
inline constexpr std::string_view kEndedTask = "leveret.ended";
/// A job that has ended, as a notice tells of it. What is empty or 0 is left out.
struct ended_job {
  std::string_view id;       ///< the job's; with `number`, its message's
  std::uint32_t number = 0;  ///< the job's in its message, from 1
  std::string_view task;
  std::string_view queue;
  std::string_view state;  ///< succeeded, dead, expired, cancelled
  std::string_view reason;
  std::string_view error;
  std::uint32_t attempts = 0;
  unix_ms started = 0;  ///< the last attempt
  unix_ms ended = 0;
  std::string_view result;      ///< JSON
  std::string_view value_type;  ///< JSON: the result's type, if JSON has none for it
  std::string_view line;        ///< as it came, if it is a job's
};

/// Writes notices. Each is the line of a job that tells of jobs of one message, task and queue that ended at the same
/// time. One for each of them would cost several times what a short job does.
class notice_writer {
 public:
  /// False: the job has no place in this notice. `take` it, then add the job to the next one.
  [[nodiscard]] bool add(const ended_job& job);
  /// As `add`, for job `number`. The caller knows that it has the message, task, queue and end of the last one.
  [[nodiscard]] bool add_alike(std::uint32_t number, const ended_job& job);
  /// The line, without a newline.
  [[nodiscard]] std::string take();

 private:
  void begin(std::string_view message, const ended_job& job);
  void begin_entry();
  /// False: the job needs an entry of its own.
  [[nodiscard]] bool add_shared(std::uint32_t number, const ended_job& job);
  void end_shared();
  void add_alone(std::uint32_t number, const ended_job& job);

  std::string text_;
  // Of the entry that jobs share, until it is written: a value for each job, and a comma behind it.
  text_buffer lines_;
  text_buffer results_;
  text_buffer sent_;
  unix_ms started_ = 0;
  std::uint32_t jobs_ = 0;
  std::string message_;
  std::string task_;
  std::string queue_;
  unix_ms ended_ = 0;
};
/// A notice for each job of the notice `line`, to be published in its place. They have its retries, and ids of their
/// own. Empty if the line is not a notice of several jobs.
[[nodiscard]] std::vector<std::string> single_notices(std::string_view line);
/// A notice for each job of the notice `line`, cut to `most` bytes in the order that the contract gives. Empty if the
/// line is not a notice.
[[nodiscard]] std::vector<std::string> notices_within(std::string_view line, std::size_t most);

}  // namespace leveret::core
