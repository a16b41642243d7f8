/// The child processes of a worker without Python (docs/adr/0075-a-program-is-its-own-child.md). Each is the same
/// program again, with the same command line and first directory. An environment variable says that it is a child.
#pragma once

#include <string>
#include <vector>

#include "entry/worker_command.hpp"

namespace leveret::core {

/// Makes a pool start this program. `arguments` are used if the system does not say what its command line was.
void use_own_program(process_settings& pool, std::vector<std::string> arguments);

[[nodiscard]] bool is_pool_child() noexcept;

/// Runs handlers until the worker ends or replaces this process. Returns the exit code, after printing an error.
[[nodiscard]] int run_pool_child(const worker_command_options& options, const registry& tasks);

}  // namespace leveret::core
