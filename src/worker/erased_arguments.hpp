/// An erase cannot search a broker's own queues, and a cancelled job stays there until a worker drops it. Its record
/// would then store what was to be erased. An erase names no job, so this concerns all that were cancelled before it.
#pragma once

#include <vector>

#include "worker/tracker_context.hpp"

namespace leveret::core {

/// Leaves only the task and the id of such jobs in new records. Jobs that have started in `from`, which may be null,
/// stay whole, because the next erase finds their results by their arguments.
void drop_erased_arguments(tracker_context& c, std::vector<result_chunk>& records, const work* from);

}  // namespace leveret::core
