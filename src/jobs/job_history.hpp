/// What results and records say of jobs.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "jobs/job_view.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// The results and the records of one first message, each in the order in which they were stored.
struct stored_chunks {
  std::vector<result_chunk> results;
  std::vector<result_chunk> records;
};

/// Sorts the answer of `client::fetch_results` by first message.
[[nodiscard]] std::map<std::string, stored_chunks> by_message(std::vector<result_chunk> chunks);

struct job_history {
  /// The state is that of the result. Without one it is that of the last record, which may be out of date.
  job_view view;
  std::size_t record = 0;  ///< the index of the record that has its line
};

/// The jobs with these line numbers.
[[nodiscard]] std::map<std::uint32_t, job_history> read_histories(const std::string& message,
                                                                  const stored_chunks& stored,
                                                                  const std::vector<std::uint32_t>& lines);

/// The line numbers of the jobs whose ends are in records.
[[nodiscard]] std::vector<std::uint32_t> recorded_lines(const stored_chunks& stored);

}  // namespace leveret::core
