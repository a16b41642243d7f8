/// The worker as a program: start message, signals, burst, grace period, summary, logs. `leveret worker` and standalone
/// C++ workers (`leveret::run_worker`) share it, so they behave in the same way. It is not part of the core, because
/// the core never prints.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "entry/site_log.hpp"
#include "entry/stop_requests.hpp"
#include "entry/worker_health.hpp"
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
  std::string log_format = "text";    ///< or json
  site_log* site = nullptr;           ///< may be null; the caller prints what is unread at the end
  std::string health;                 ///< the address for probes and metrics; empty: the caller serves them, if at all
  std::vector<std::string> warnings;  ///< about settings that have no effect
  /// How to get processes, for the warning about a limit that needs them.
  std::string remedy_for_limits = "start the worker with --pool processes";
  /// Set for a worker inside a program. It leaves signals, systemd, standard output and the exit to that program.
  stop_requests* embedded = nullptr;
};

/// Runs a worker in this process until burst ends, a signal comes, or it fails. Handles SIGTERM and SIGINT during that
/// time. Returns the exit code: 0; 1 if the grace period was exceeded, after a second signal, or after a failure; 2 for
/// invalid options or a failed start. Errors are printed to standard error, in one line. `tasks` are used only without
/// `pool.command`, because child processes have their own, and may know the URL.
[[nodiscard]] int run_worker_command(const worker_command_options& options, const registry& tasks);

/// Prints the output of C and C++ handlers line by line, even to a pipe such as a container's output. Has no effect if
/// the program has already printed something or set up its output itself.
void print_by_lines();

/// Returns the exit code of `run`. If it throws, prints the error and returns the code for that.
[[nodiscard]] int with_errors_printed(const worker_command_options& options, const std::function<int()>& run);

/// The state of the worker in `run_worker_command`, unless that is embedded.
[[nodiscard]] worker_health& command_health();

/// Parses the command line of a standalone worker (CLI11), and runs it with the tasks that the program defines.
/// `--help` and `--describe` print and return 0. Prints tasks that are refused, and then returns 2. In a child process
/// of
/// `--processes`, it exits instead of returning. `embedded` is as in the options.
[[nodiscard]] int run_worker_main(const leveret_plugin_info* tasks, int argc, const char* const* argv,
                                  stop_requests* embedded);

}  // namespace leveret::core
