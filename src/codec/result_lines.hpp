/// Reads chunks of results (contracts/README.md, Results). Only two others read them too, for speed: Python's
/// `ChunkReader` converts results to their types in the same pass, and a worker makes notices of the chunks that it
/// has just written without scanning their values.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "message/job_state.hpp"

namespace leveret::core {

/// What a line of results says of one job. The views point into the chunk.
struct job_result {
  /// How the job finished. A line may also be a note that cancels the earlier lines: `pending` if the job was replayed
  /// or its id was used again, and `unknown` if it was erased.
  job_state state = job_state::succeeded;
  std::string_view result;  ///< a JSON value
  std::string reason;
  std::string error;
  std::uint32_t attempts = 0;
  std::string message;    ///< `pending`: the message that has the job now
  std::string_view text;  ///< the whole line, if it is about this job only
};

/// One line of a chunk, which is about `count` jobs, or about one job for each of its `results`.
struct result_line {
  std::uint32_t number = 0;  ///< of its first job; 0 if the line is invalid
  std::optional<std::uint32_t> count;
  std::string_view results;                               ///< a JSON array, or empty
  std::optional<job_state> state = job_state::succeeded;  ///< nullopt: a word of another program
  job_result job;
};
[[nodiscard]] result_line read_result_line(std::string_view text);

/// Calls `each` with the number of every job of a chunk. Leaves out invalid lines: any program may have written them.
void read_results(std::string_view chunk, const std::function<void(std::uint32_t, const job_result&)>& each);

/// Whether a line replaces one that was stored before it. The first end is valid, but a dead job may get another one.
[[nodiscard]] constexpr bool replaces_result(job_state later, job_state earlier) noexcept {
  return !is_finished(later) || !is_finished(earlier) || earlier == job_state::dead;
}

}  // namespace leveret::core
