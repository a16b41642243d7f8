/// How the results of children become entries of their group's gate.
#pragma once

#include <vector>

#include "gates/commands.hpp"

namespace leveret::core {

/// An entry for each job that has ended in a chunk for a group's reply address. Its key is the job's id, and its value
/// the result line of that job alone, without a line feed. Empty for other addresses.
[[nodiscard]] std::vector<gate_entry> ends_of_children(const result_chunk& chunk);

}  // namespace leveret::core
