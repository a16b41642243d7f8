/// Where the results and records of a first message say that its jobs have gone.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// Jobs by their first messages and their lines there.
using job_places = std::map<std::string, std::set<std::uint32_t>>;

/// Calls `visit` for parts that each have few enough messages to read at once. Ignores ids without a line.
void in_parts(const std::vector<std::string>& job_ids, const std::function<void(const job_places&)>& visit);
[[nodiscard]] std::vector<std::string> job_ids_of(const job_places& jobs);
/// The ids with which `fetch` finds their results and records.
[[nodiscard]] std::vector<std::string> chunk_ids_of(const job_places& jobs);
/// The first message of a result or a record.
[[nodiscard]] std::string first_message_of(const result_chunk& chunk);
/// Their first messages, and those that notes of replays and records of moves name for them.
[[nodiscard]] std::vector<std::string> likely_messages(const job_places& jobs, const std::vector<result_chunk>& chunks);

}  // namespace leveret::core
