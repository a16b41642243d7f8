/// The worker as a program: start message, signals, burst, grace period, summary, logs. `leveret worker` and standalone
/// C++ workers (`leveret::run_worker`) share it, so they behave in the same way. It is not part of the core, because
/// the core never prints.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>

#include "entry/site_log.hpp"
#include "handlers/registry.hpp"
#include "pools/processes.hpp"
#include "worker/worker.hpp"

namespace leveret::core {

struct worker_command_options {
  worker_options worker;  ///< its `name` replaces only the host in the worker's name
  /// Without a `command`, handlers run on threads of this process. What `worker` has too is taken from there.
  process_settings pool;
  std::uint32_t concurrency = 0;  ///< attempts in a child process that may continue without a thread
  std::chrono::milliseconds grace{25'000};
  bool json = false;   ///< print the summary as a JSON object on standard output
  bool quiet = false;  ///< no start message
  std::string log_level = "info";
  std::string log_format = "text";  ///< or json
  site_log* site = nullptr;         ///< may be null; the caller prints what is unread at the end
};

/// Runs a worker in this process until burst ends, a signal comes, or it fails. Handles SIGTERM and SIGINT during that
/// time. Returns the exit code: 0; 1 if the grace period was exceeded, after a second signal, or after a failure; 2 for
/// invalid options or a failed start. Errors are printed to standard error, in one line. `tasks` are used only without
/// `pool.command`, because child processes have their own, and may know the URL.
[[nodiscard]] int run_worker_command(const worker_command_options& options, const registry& tasks);

/// Prints the output of C and C++ handlers line by line, even to a pipe such as a container's output. Has no effect if
/// the program has already printed something or set up its output itself.
void print_by_lines();

/// The state of the worker in `run_worker_command`. Returns nullopt if none runs. Any thread. Blocks for at most
/// `patience`.
[[nodiscard]] std::optional<worker::liveness> running_worker(std::chrono::milliseconds patience);
/// Whether that worker knows a fact whose name starts with `prefix`. Any thread. Blocks for at most a second.
[[nodiscard]] bool running_worker_has_fact(const std::string& prefix);

/// Parses the command line of a standalone worker (CLI11), and runs it. `--help` and `--describe` print and return 0.
[[nodiscard]] int run_worker_main(int argc, char** argv, const registry& tasks);
/// The same with the tasks that the program itself defines. Prints tasks that are refused, and then returns 2.
[[nodiscard]] int run_worker_main(const leveret_plugin_info* tasks, int argc, char** argv);

}  // namespace leveret::core
