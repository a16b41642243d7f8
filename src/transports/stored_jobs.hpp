/// Reads and rewrites single jobs in what stores keep of several: results, records and dead records
/// (contracts/README.md).
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "gates/commands.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// Jobs by their lines in their first message. Of the jobs that had such an id, those up to this `id_since` are meant.
using chosen_lines = std::map<std::uint32_t, unix_ms>;

/// The chunk with `{"line":n,"count":0,"state":"erased"}` in place of all that it says about these jobs.
[[nodiscard]] std::string without_results(std::string_view results, const chosen_lines& lines);
/// The record of `message_id` with empty lines in place of these jobs, and without their errors in its head.
[[nodiscard]] std::string without_lines(const result_chunk& record, std::string_view message_id,
                                        const chosen_lines& lines);

/// Members of a dead record. A missing one is empty.
struct dead_members {
  std::string task;
  std::string line;
  std::string reply;
  std::string correlation;
  std::string ended;
  std::uint32_t attempts = 0;
};
[[nodiscard]] dead_members read_dead_record(std::string_view record);
/// A job of `m` that dies now. Its record gets what a replay needs from the message, except the job's claim.
[[nodiscard]] dead_job dead_job_of(const message& m, std::string id, std::string record, unix_ms now);

/// PostgreSQL has this header in a message that `asks_for_turn` and is not parked yet: see its turns.sql.
inline constexpr const char* kHeaderJoins = "x-leveret-joins";

/// How a store parks a message that `asks_for_turn`.
[[nodiscard]] parked_message waiting_for_turn(const message& m);

}  // namespace leveret::core
