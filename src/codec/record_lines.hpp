/// Reads the records of jobs (contracts/README.md, Records of jobs), and finds jobs among lines.
#pragma once

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

struct job_record {
  unix_ms time = 0;
  std::string queue;
  std::string worker;
  std::vector<result_chunk::start> ended;  ///< jobs that have finished, with the start of their last attempts
  std::string message;                     ///< the message in which jobs continue
  unix_ms due = 0;                         ///< of that message
  bool running = false;
  bool left = false;        ///< runs that began before `time` are over
  std::string interrupted;  ///< the error with which the handler of a cancelled job has ended
  std::string_view lines;   ///< of jobs; it points into the record
};

[[nodiscard]] job_record read_record(std::string_view data);

/// Calls `each` with the id and the line of every job in the lines of a message, or of a record of that message.
void read_job_lines(std::string_view message_id, std::string_view lines,
                    const std::function<void(const std::string&, std::string_view)>& each);

/// A member of a job's line, as it is written. Empty if it is missing.
[[nodiscard]] std::string_view member_of(std::string_view line, std::string_view name);

}  // namespace leveret::core
