#include "entry/worker_main_child.hpp"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <sstream>
#include <utility>

#include "base/surroundings.hpp"
#include "base/system.hpp"
#include "entry/stderr_log.hpp"
#include "pools/child.hpp"

namespace leveret::core {
namespace {

/// `PARENT MEMORY NEWS CHILD DIRECTORY`. A child removes it, so that the programs that it starts do not inherit it.
constexpr const char* kChildVariable = "_LEVERET_CHILD";

/// How this process was started. It is read when the library is loaded, because `main` may change it.
struct program_start {
  std::vector<std::string> arguments = os::own_arguments();
  std::string directory;
  bool is_child = false;
  int memory = -1;
  int news = -1;
  std::uint32_t child = 0;

  program_start() {
    const char* const given = std::getenv(kChildVariable);
    std::istringstream words(given != nullptr ? given : "");
    pid_t parent = 0;
    is_child = words >> parent >> memory >> news >> child && words.ignore();
    std::error_code removed;
    if (!is_child) {
      directory = std::filesystem::current_path(removed);
      return;
    }
    unsetenv(kChildVariable);           // NOLINT(concurrency-mt-unsafe): before `main`
    os::signal_when_orphaned(SIGKILL);  // also during a long `main`
    if (getppid() != parent) _exit(1);
    print_by_lines();
    for (const int file : {memory, news}) fcntl(file, F_SETFD, FD_CLOEXEC);
    if (std::getline(words, directory, '\0')) std::filesystem::current_path(directory, removed);
    if (!arguments.empty()) os::name_thread(std::filesystem::path(arguments.front()).filename());
  }
};
// NOLINTNEXTLINE(bugprone-throwing-static-initialization): only without memory
const program_start kProgramStart;

}  // namespace

void use_own_program(process_settings& pool, std::vector<std::string> arguments) {
  pool.command = std::move(arguments);
  if (!kProgramStart.arguments.empty()) {
    pool.command = kProgramStart.arguments;
    pool.program.file = os::kOwnProgram;
  }
  // The program may wait for children of its own. But in a container, nothing else would reap orphans.
  pool.adopt = getpid() == 1;
  // As `share_of_cores` in python/leveret/_programs/child.py.
  const std::uint32_t share = std::max(1u, os::usable_cores() / pool.processes);
  const bool sets_share = share < os::allowed_cores() && std::getenv("OMP_NUM_THREADS") == nullptr;
  pool.program.variables = [share, sets_share](int memory, int news, std::uint32_t child) {
    std::string start = kChildVariable + ('=' + std::to_string(getpid()));
    for (const int number : {memory, news, static_cast<int>(child)}) start += ' ' + std::to_string(number);
    std::vector<std::string> all{start + ' ' + kProgramStart.directory,
                                 "LEVERET_PROCESS_NUMBER=" + std::to_string(child)};
    if (sets_share) all.push_back("OMP_NUM_THREADS=" + std::to_string(share));
    return all;
  };
}

bool is_pool_child() noexcept { return kProgramStart.is_child; }

int run_pool_child(const worker_command_options& options, const registry& tasks) {
  return with_errors_printed(options, [&] {
    constexpr std::uint32_t kHourMs = 3'600'000;
    follow_parent(kProgramStart.memory);
    stderr_log log(options.log_level, options.log_format);
    tasks.enter_lifespans();
    const kept_surroundings surroundings;
    pool_child child(kProgramStart.memory, kProgramStart.news, kProgramStart.child, tasks, log, [] { _exit(0); });
    child.start();
    child.serve_here({});
    while (!child.wait_ended(kHourMs)) continue;
    return 0;
  });
}

}  // namespace leveret::core
