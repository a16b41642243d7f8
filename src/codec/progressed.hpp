/// What changes in a job's line when the job has steps. Not for foreign objects.
#pragma once

#include <string>
#include <string_view>

namespace leveret::core {

/// The line with the field `has_steps`.
[[nodiscard]] std::string with_steps(std::string line);
[[nodiscard]] bool has_steps(std::string_view line);
/// The line after a run that has kept a new step: `with_steps`, and without its failures so far.
[[nodiscard]] std::string progressed(std::string_view line);

/// The line of a job of a batch task that shares no call any more, because the next failure may be its last.
[[nodiscard]] std::string to_run_alone(std::string line);
[[nodiscard]] bool runs_alone(std::string_view line);

}  // namespace leveret::core
