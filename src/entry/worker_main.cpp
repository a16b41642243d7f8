/// The command line of standalone C++ workers. Only this file includes CLI11.
#include <fcntl.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cmath>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <leveret/version.hpp>
#include <map>
#include <memory>
#include <mutex>

#include "base/typed_text.hpp"
#include "codec/codec.hpp"
#include "entry/worker_command.hpp"
#include "entry/worker_main_child.hpp"
#include "handlers/plugin.hpp"
#include "message/queue_names.hpp"
#include "transports/default_url.hpp"
#include "worker/worker.hpp"

namespace leveret::core {
namespace {

void describe(const registry& tasks) {
  json_writer out;
  out.begin_array();
  for (const auto& task : tasks.tasks()) {
    out.begin_object();
    out.member("task").string_lossy(task->name);
    out.member("queue").string_lossy(task->queue.empty() ? kNativeQueue : task->queue);
    out.member("max_retries").raw_trusted(task->max_retries < 0 ? "null" : std::to_string(task->max_retries));
    out.member("signature").raw_trusted(task->signature.empty() ? "null" : task->signature);
    out.end_object();
  }
  out.end_array();
  std::printf("%s\n", out.text().c_str());
}

/// Opens /dev/null for standard files that the caller closed. Otherwise the broker's files would get their numbers, and
/// everything that is printed.
void open_standard_files() {
  for (int file = 0; file <= 2; ++file) {
    if (fcntl(file, F_GETFD) < 0) (void)!::open("/dev/null", O_RDWR);  // gets the lowest free number
  }
}

/// Splits names, because an environment variable has several in one value, separated by commas or spaces.
std::vector<std::string> split(const std::vector<std::string>& values) {
  std::vector<std::string> names;
  for (const std::string& value : values) {
    std::size_t at = value.find_first_not_of(", ");
    if (at == std::string::npos) names.push_back(value);  // it will be refused as an invalid name
    while (at != std::string::npos) {
      const std::size_t end = value.find_first_of(", ", at);
      names.push_back(value.substr(at, end - at));
      at = value.find_first_not_of(", ", end);
    }
  }
  return names;
}

/// An option that an environment variable can set too.
struct setting {
  CLI::Option* option;
  std::string variable;
};

/// Gives the options that the command line lacks the values of their environment variables. CLI11 would keep a line
/// end, and some of its versions silently ignore an invalid value.
void read_variables(const std::vector<setting>& settings) {
  for (const auto& [option, variable] : settings) {
    const char* said = std::getenv(variable.c_str());
    if (option->count() > 0 || said == nullptr || trimmed(said).empty()) continue;
    option->add_result(std::string(trimmed(said)));
    try {
      option->run_callback();
    } catch (const CLI::ParseError& wrong) {
      throw CLI::ValidationError(variable, wrong.what());
    }
  }
}

std::string seconds_of(const std::string& text) {
  const std::optional<double> seconds = read_duration(text);
  if (!seconds) throw CLI::ValidationError(text + " is not a number of seconds, or a duration like 30s or 5min");
  return std::to_string(std::llround(*seconds * 1000)) + "e-3";  // without a decimal sign, which locales differ in
}

/// A number without a unit counts in `Plain` bytes.
template <std::uint64_t Plain>
std::string bytes_of(const std::string& text) {
  const std::optional<std::uint64_t> bytes = read_size(text, Plain);
  if (!bytes) throw CLI::ValidationError(text + " is not a size like 256MB or 1.5GiB");
  return std::to_string(*bytes);
}

/// The word that `leveret worker` takes for this one: see `_SAME` in python/leveret/_base/config.py.
std::string word_of(const std::string& text) {
  const std::string word = lower_case(trimmed(text));
  if (word == "critical") return "error";
  return word == "warn" ? "warning" : word;
}

/// A warning for each environment variable of Leveret that this program does not read.
std::vector<std::string> ignored_variables(const std::vector<setting>& read, const std::vector<setting>& only_flags) {
  std::vector<std::string> warnings;
  for (char** each = environ; each != nullptr && *each != nullptr; ++each) {
    const std::string_view text = *each;
    const std::string name(text.substr(0, text.find('=')));
    if (name.rfind("LEVERET_", 0) != 0 || trimmed(text).size() <= name.size() + 1) continue;
    const auto is_it = [&name](const setting& one) { return one.variable == name; };
    const auto flag = std::find_if(only_flags.begin(), only_flags.end(), is_it);
    const bool has_flag = flag != only_flags.end();
    if (std::any_of(read.begin(), read.end(), is_it) || (has_flag && flag->option->count() > 0)) continue;
    if (name == "LEVERET_SIGNING_KEYS" || name == "LEVERET_LIBPQ" || name == "LEVERET_WERROR") continue;  // not options
    warnings.push_back(
        name + " has no effect in a worker without Python; " +
        (has_flag ? "use the option " + flag->option->get_name() : "--help lists the variables that it reads"));
  }
  return warnings;
}

/// Adds the options that no environment variable sets. A site may have set theirs for its Python workers, and a
/// program's `main` may not be fit to run again.
std::vector<setting> add_only_flags(CLI::App& app, worker_command_options& options) {
  process_settings& pool = options.pool;
  CLI::Option* const processes =
      app.add_option(
             "--processes", pool.processes,
             "Run handlers in child processes, so that a crash or a limit ends only an attempt; each runs main again")
          ->check(CLI::Range(1, 256));
  return {{processes, "LEVERET_PROCESSES"},
          {app.add_option("--max-jobs-per-child", pool.max_jobs_per_child,
                          "Replace a process after this many jobs (default: never)")
               ->check(CLI::Range(0, INT32_MAX))
               ->needs(processes),
           "LEVERET_MAX_JOBS_PER_CHILD"},
          {app.add_option("--max-memory-per-child", pool.max_bytes_per_child,
                          "Replace a process that has more memory: 1GiB, or a number of MiB (default: never)")
               ->transform(bytes_of<1u << 20>)
               ->needs(processes),
           "LEVERET_MAX_MEMORY_PER_CHILD"},
          {app.add_option("--max-crashes", options.worker.max_crashes, "Crashes after which a job is dead (default: 3)")
               ->check(CLI::Range(1, 1'000'000)),
           "LEVERET_MAX_CRASHES"},
          {app.add_option("--health", options.health, "HOST:PORT at which to answer /livez, /readyz and /metrics"),
           "LEVERET_HEALTH"}};
}

void check_processes(const worker_command_options& options) {
  if (options.embedded != nullptr) {
    throw CLI::ValidationError("--processes", "an embedded_worker has no processes; call run_worker from main");
  }
  if (options.pool.processes * options.worker.threads > 4096) {
    throw CLI::ValidationError("--processes", "a worker has at most 4,096 threads in all; use fewer --threads");
  }
}

/// Workers that run at the same time share the tasks, so that no lifespan ends while a handler needs it.
std::shared_ptr<const registry> shared_tasks(const leveret_plugin_info* tasks, const char* program) {
  static std::mutex mutex;
  static std::map<const leveret_plugin_info*, std::weak_ptr<registry>> in_use;
  std::unique_lock<std::mutex> lock(mutex);
  std::shared_ptr<registry> found = in_use[tasks].lock();
  if (found == nullptr) {
    auto made = std::make_shared<registry>();
    register_plugin(tasks, *made, program);
    in_use[tasks] = found = std::move(made);
  }
  lock.unlock();
  const registry* const address = found.get();
  // Under the lock, so that the next worker enters its lifespans only after these have ended.
  return {address, [found = std::move(found)](const registry*) mutable {
            const std::lock_guard<std::mutex> ending(mutex);
            found.reset();
          }};
}

int parse_and_run(int argc, const char* const* argv, std::shared_ptr<const registry> tasks, stop_requests* embedded) {
  CLI::App app{"A Leveret worker: executes jobs of the tasks compiled into it."};
  worker_command_options options;
  options.embedded = embedded;
  options.remedy_for_limits =
      embedded == nullptr ? "start the worker with --processes 1, or more" : "use run_worker with --processes";
  worker_options& chosen = options.worker;
  chosen.used_by_handlers = {tasks};
  double grace = 25;
  double keep_finished = -1;
  bool describe_only = false;
  std::vector<setting> settings;
  const auto add = [&app, &settings](const char* name, const std::string& variable, auto& value, const char* help) {
    return settings.emplace_back(setting{app.add_option(name, value, help + (" [" + variable + "]")), variable}).option;
  };
  add("--url", "LEVERET_URL", chosen.url, "Broker: sqlite:///PATH, postgresql://HOST/DATABASE, amqp[s]://HOST");
  add("--queue", "LEVERET_QUEUE", chosen.queues, "Queues to consume: a,b or repeated (default: those of the tasks)");
  add("--ordered", "LEVERET_ORDERED", chosen.ordered, "Queue whose jobs with keys are run too, in order; repeatable");
  add("--threads", "LEVERET_THREADS", chosen.threads,
      "Threads that run handlers, in each process (default: one a core)")
      ->check(CLI::Range(1, 4096));
  const std::vector<setting> only_flags = add_only_flags(app, options);
  app.add_flag("--burst", chosen.burst, "End when the queues are empty and nothing is running");
  add("--default-task", "LEVERET_DEFAULT_TASK", chosen.default_task, "Task that gets objects without a \"task\"");
  add("--grace", "LEVERET_GRACE", grace, "Time that running jobs get at a stop: 90, 2min (default: 25s)")
      ->transform(seconds_of)
      ->check(CLI::Range(0.0, 86'400.0));
  add("--max-retries", "LEVERET_MAX_RETRIES", chosen.retries.max_retries,
      "Retries where neither job nor task says (default: 3)")
      ->check(CLI::Range(0, 1'000'000));
  add("--prefetch", "LEVERET_PREFETCH", chosen.lim.prefetch_messages,
      "Messages of a queue to prefetch, at most (default: 64)")
      ->check(CLI::Range(1, 65'535));
  add("--max-memory", "LEVERET_MAX_MEMORY", chosen.max_memory,
      "Memory for messages that are held: 256MB, 1GiB (default: 256MiB)")
      ->transform(bytes_of<1>)
      ->check(CLI::Range(kLeastMemory, std::uint64_t{1} << 40));
  add("--keep-finished", "LEVERET_KEEP_FINISHED", keep_finished,
      "Time for which finished jobs keep their arguments: 0, 7d (default: 1d, and 0 in Redis)")
      ->transform(seconds_of)
      ->check(CLI::Range(0.0, 3'153'600'000.0));
  add("--log-level", "LEVERET_LOG_LEVEL", options.log_level, "debug, info, warning or error (default: info)")
      ->transform(word_of);
  add("--log-format", "LEVERET_LOG_FORMAT", options.log_format,
      "text, or json for one JSON object a line (default: text)")
      ->transform(word_of)
      ->check(CLI::IsMember({"text", "json"}));
  app.add_flag("--json", options.json, "Print the summary as one JSON object");
  app.add_flag("--quiet", options.quiet, "No banner");
  app.add_flag("--describe", describe_only, "Print the tasks with their signatures as JSON, and end");
  app.set_version_flag("--version", LEVERET_VERSION);
  app.footer("Example: " + std::string(argv[0]) + " --url sqlite:///jobs.db --threads 4 --burst");
  try {
    app.parse(argc, argv);
    read_variables(settings);
    if (app.count("--processes") > 0) check_processes(options);
  } catch (const CLI::ParseError& stop) {
    if (stop.get_exit_code() == 0) return app.exit(stop);
    std::fprintf(stderr, "%s: %s\n", argv[0], stop.what());
    return 2;
  }
  if (describe_only) {
    describe(*tasks);
    return 0;
  }
  chosen.queues = split(chosen.queues);
  chosen.ordered = split(chosen.ordered);
  if (trimmed(chosen.url).empty()) chosen.url = default_url();
  options.grace = std::chrono::milliseconds(std::llround(grace * 1000));
  if (keep_finished >= 0) chosen.lim.keep_finished = std::chrono::seconds(std::llround(std::ceil(keep_finished)));
  options.health = trimmed(options.health);
  options.warnings = ignored_variables(settings, only_flags);
  if (app.count("--processes") > 0) use_own_program(options.pool, {argv, argv + argc});
  const broker_in_use in_use(chosen.url);
  const int code = (embedded == nullptr && is_pool_child() ? run_pool_child : run_worker_command)(options, *tasks);
  // Lifespans end here, so that what they send last still goes to the worker's broker.
  chosen.used_by_handlers.clear();
  tasks.reset();
  return code;
}

}  // namespace

int run_worker_main(const leveret_plugin_info* tasks, int argc, const char* const* argv, stop_requests* embedded) {
  open_standard_files();
  const char* const unnamed[] = {"worker", nullptr};
  if (argc < 1) {
    argc = 1;
    argv = unnamed;
  }
  int code = 2;
  try {
    code = parse_and_run(argc, argv, shared_tasks(tasks, argv[0]), embedded);
  } catch (const std::exception& wrong) {
    std::fprintf(stderr, "%s: %s\n", argv[0], wrong.what());
  }
  // The rest of `main` is for the end of the worker, and may remove its files.
  if (embedded == nullptr && is_pool_child()) std::exit(code);  // NOLINT(concurrency-mt-unsafe): as a return from main
  return code;
}

}  // namespace leveret::core
