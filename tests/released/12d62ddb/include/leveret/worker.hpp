/// For workers in C++. The same source can be a plugin and a program:
///
///     #include <leveret/worker.hpp>
///     using leveret::arg;
///
///     std::int64_t add(std::int64_t x, std::int64_t y) { return x + y; }
///
///     LEVERET_TASKS(tasks) { tasks.add("add", add, arg("x"), arg("y") = 1).max_retries(5); }
///
///     int main(int argc, char** argv) { return leveret::run_worker(argc, argv); }
///
/// `leveret build add.cpp` makes add.so for `leveret worker add.so`. `leveret build --exe add.cpp` makes the program
/// ./add.
#pragma once

#include <cstdio>
#include <leveret/library.hpp>
#include <leveret/task_set.hpp>
#include <string>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Runs the body of LEVERET_TASKS. No exception leaves this function, because C code calls it. Returns 0 if it was
/// refused; then the worker has the reason.
inline int register_tasks(const leveret_host* host, leveret_registry* registry, void (*define)(task_set&)) noexcept {
  const auto refuse = [&](std::string_view why) {
    host->refuse(registry, why.data(), why.size());
    return 0;
  };
  if (!LEVERET_HOST_HAS(host, decoded_arguments)) {
    return refuse("it was compiled with headers " LEVERET_VERSION ", which are newer than this worker");
  }
  try {
    host_library = host->library();
    task_set tasks(host);
    define(tasks);
    tasks.register_with(registry);
    return 1;
  } catch (const std::exception& wrong) {
    return refuse(wrong.what());
  } catch (...) {
    return refuse("its LEVERET_TASKS threw an unknown exception");
  }
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret

extern "C" {
/// Defined by LEVERET_TASKS: the only symbol that a worker looks for.
extern LEVERET_EXPORT const leveret_plugin_info leveret_plugin;
}

/// Defines the tasks of this plugin or program. `tasks` is a `leveret::task_set&` in the body that follows. Use it once
/// per plugin, at namespace scope. Other source files can have functions that take a `leveret::task_set&`.
// NOLINTBEGIN(bugprone-macro-parentheses): `tasks` is a parameter's name
#define LEVERET_TASKS(tasks)                                                                               \
  static void leveret_define_tasks(::leveret::task_set& tasks);                                            \
  static int leveret_register_tasks(const leveret_host* host, leveret_registry* registry) {                \
    return ::leveret::detail::register_tasks(host, registry, &leveret_define_tasks);                       \
  }                                                                                                        \
  const leveret_plugin_info leveret_plugin = {"leveret", LEVERET_ABI_VERSION, sizeof(leveret_plugin_info), \
                                              LEVERET_VERSION, &leveret_register_tasks};                   \
  static void leveret_define_tasks([[maybe_unused]] ::leveret::task_set& tasks)
// NOLINTEND(bugprone-macro-parentheses)

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// Runs this program's tasks as a worker, with most options of `leveret worker` (see `--help`). Handles SIGTERM and
/// SIGINT during that time. Returns the exit code: 0; 1 after a failure, or if the grace period was exceeded; 2 for
/// invalid options or a failed start.
///
/// With `--processes`, each child process runs `main` again up to this call, and exits inside it.
[[nodiscard]] inline int run_worker(int argc, char** argv) {
  try {
    return detail::need_library().run_worker(&leveret_plugin, argc, argv);
  } catch (const error& wrong) {
    std::fprintf(stderr, "%s: cannot run as a worker: %s\n", argc > 0 ? argv[0] : "worker", wrong.what());
    return 2;
  }
}

/// A worker inside a program that does other things too. It runs the program's tasks on threads, handles no signal,
/// and never ends the process.
class LEVERET_VISIBLE_TYPE embedded_worker {
 public:
  /// `options` are those of `run_worker`, except for `--processes`: `{"--threads", "4"}`. Throws leveret::error.
  LEVERET_HIDDEN explicit embedded_worker(std::vector<std::string> options = {})
      : library_(&detail::need_library(sizeof(leveret_library))), options_(std::move(options)) {
    if (const int code = library_->new_stop(&stop_)) {
      const leveret_string why = library_->last_error();
      throw_error(static_cast<errc>(code), std::string(why.data, why.size));
    }
  }
  LEVERET_HIDDEN embedded_worker(std::initializer_list<std::string> options)
      : embedded_worker(std::vector<std::string>(options)) {}
  /// `run` must have returned.
  LEVERET_HIDDEN ~embedded_worker() { library_->delete_stop(stop_); }
  embedded_worker(const embedded_worker&) = delete;
  embedded_worker& operator=(const embedded_worker&) = delete;

  /// Runs jobs until `stop`, or until a `--burst` has finished. Call it once, on any thread. Returns what `run_worker`
  /// does. Handlers that exceed the grace period go on running after that, and their jobs return to the queue.
  [[nodiscard]] LEVERET_HIDDEN int run() {
    std::vector<const char*> words;
    words.reserve(options_.size());
    for (const std::string& option : options_) words.push_back(option.c_str());
    return library_->run_embedded_worker(&leveret_plugin, static_cast<int>(words.size()), words.data(), stop_);
  }
  /// Lets running jobs finish, and starts no others. Returns at once. Any thread or signal handler, also before `run`.
  LEVERET_HIDDEN void stop() noexcept { library_->request_stop(stop_); }

 private:
  const leveret_library* library_;
  std::vector<std::string> options_;
  leveret_stop* stop_ = nullptr;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
