/// Decides where a job waits next for the permits of its limits. See docs/adr/0090-limits-that-combine.md.
///
/// With one limit, it waits at that limit's gate. With several, it first waits in its lines. Then the store admits it,
/// or parks it at a limit that has no room (gates/admission.hpp).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "gates/commands.hpp"
#include "handlers/task_limit.hpp"

namespace leveret::core {

struct needed_permit {
  const task_limit* limit = nullptr;
  std::string gate;
  std::uint32_t cost = 1;
};
/// Of one job, in the order of its task's limits.
using needed_permits = std::vector<needed_permit>;

[[nodiscard]] bool lacks_permit(const needed_permits& needed, const std::optional<permits>& held);

/// Gives `next` its wait, its ticket, the headers for permits, and its variants. `from` is the job's last message, and
/// `held` are its permits. The job must lack one.
void ask_for_next_permit(parked_message& next, const message& from, const needed_permits& needed,
                         const std::optional<permits>& held);

}  // namespace leveret::core
