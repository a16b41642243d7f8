/// What changes in a job's line when the job goes on after a run. Not for foreign objects.
#pragma once

#include <string>
#include <string_view>

#include "message/message.hpp"

namespace leveret::core {

/// The line with the field `has_steps`.
[[nodiscard]] std::string with_steps(std::string line);
[[nodiscard]] bool has_steps(std::string_view line);
/// The line after a run that has kept a new step: `with_steps`, and without its failures so far.
[[nodiscard]] std::string progressed(std::string_view line);

/// The line with `started` as its field `last_started`. It stays as it is if that is 0, or if the job could become
/// large.
[[nodiscard]] std::string with_start(std::string_view line, unix_ms started);
/// The line `after`, with the field `new_arguments` if it has errors from a run with the other arguments of `before`.
[[nodiscard]] std::string with_arguments_marked(std::string_view before, std::string after);

/// The line of a job of a batch task that shares no call any more, because the next failure may be its last.
[[nodiscard]] std::string to_run_alone(std::string line);
[[nodiscard]] bool runs_alone(std::string_view line);

}  // namespace leveret::core
