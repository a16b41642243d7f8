/// Tells which jobs of a message need not run, before a thread has them.
#pragma once

#include <cstdint>

#include "handlers/attempt.hpp"
#include "pools/work.hpp"

namespace leveret::core {

/// Whether the job of a line is cancelled, and does not catch that. `control` may be null.
[[nodiscard]] bool is_cancelled(const work& w, std::uint32_t line, const job_control* control, line_returner& returner);

}  // namespace leveret::core
