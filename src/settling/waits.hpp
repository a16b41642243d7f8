/// The part of a settlement that concerns the gates of jobs with steps. Pure functions, like those of settling.hpp.
#pragma once

#include <vector>

#include "settling/settling.hpp"

namespace leveret::core {

/// Marks the message of a job that goes on after a wait, which is not a start for its task's rates.
inline constexpr const char* kHeaderResumes = "x-leveret-resumes";

/// Parks a job of `m` whose handler has asked to wait.
void park_waiting(planned& plan, const message& m, failed_line&& line, unix_ms now, const random_source& random);

/// Lets the gates of jobs expire that have finished, except for dead ones, which need them for a replay. `steps` may be
/// null, and is left as the next settlement of `w` needs it. Also notes whether a job with permits has begun.
void finish_gates(planned& plan, const work& w, const std::vector<failed_line>& failures,
                  const std::vector<std::uint32_t>& unended, std::vector<job_steps>* steps, const job_control* control,
                  line_returner& returner);

}  // namespace leveret::core
