/// Tells apart jobs that have the same id one after another: an application uses an id again, or a dead job is
/// replayed. Such a job's line has the field `id_since`, the time at which the job got the id. An earlier cancellation
/// does not concern it. Its results have the field too, so that the late end of an earlier job is not taken for its
/// own.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// The field of a job's line. 0 if it is missing or not an integer: then every cancellation of the id concerns the job.
[[nodiscard]] unix_ms id_since(std::string_view line);
/// Sets the field in a job's line, which may end with a line feed. Leaves a foreign object unchanged.
void set_id_since(std::string& line, unix_ms time);
/// When the job got its id before any replay. A job's steps are kept under this time, so a replay finds them and a new
/// job with the same id does not. 0 for the ids that Leveret makes.
[[nodiscard]] unix_ms first_since(std::string_view job_id, std::string_view line);
/// As `set_id_since`, for a replay: keeps `first_since` in a field of that name.
void renew_id_since(std::string_view job_id, std::string& line, unix_ms time);

/// Copies the field from the only job of `m` to its result, if the application chose the job's id.
void mark_result(result_chunk& result, const message& m);
/// Removes the field from a result, and returns it. 0 if there is none.
unix_ms take_mark(result_chunk& result);
/// Takes the marks from stored results, and drops the results of jobs whose id was used again since.
void drop_earlier_ends(std::vector<result_chunk>& results);

}  // namespace leveret::core
