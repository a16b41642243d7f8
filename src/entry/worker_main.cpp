/// The command line of standalone C++ workers. Only this file includes CLI11.
#include <fcntl.h>

#include <CLI/CLI.hpp>
#include <cmath>
#include <cstdio>
#include <exception>
#include <leveret/version.hpp>

#include "base/typed_text.hpp"
#include "codec/codec.hpp"
#include "entry/worker_command.hpp"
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
    (void)out.key("task");
    out.string_lossy(task->name);
    (void)out.key("queue");
    out.string_lossy(task->queue.empty() ? kNativeQueue : task->queue);
    (void)out.key("max_retries");
    if (task->max_retries < 0) {
      out.null();
    } else {
      out.integer(task->max_retries);
    }
    (void)out.key("signature");
    if (task->signature.empty()) {
      out.null();
    } else {
      out.raw_trusted(task->signature);
    }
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
    option->run_callback();
  }
}

std::string seconds_of(const std::string& text) {
  const std::optional<double> seconds = read_duration(text);
  if (!seconds) throw CLI::ValidationError(text + " is not a number of seconds, or a duration like 30s or 5min");
  return std::to_string(std::llround(*seconds * 1000)) + "e-3";  // without a decimal sign, which locales differ in
}

std::string bytes_of(const std::string& text) {
  const std::optional<std::uint64_t> bytes = read_size(text);
  if (!bytes) throw CLI::ValidationError(text + " is not a size like 256MB or 1.5GiB");
  return std::to_string(*bytes);
}

/// The word that `leveret worker` takes for this one: see `_SAME` in python/leveret/_base/config.py.
std::string word_of(const std::string& text) {
  const std::string word = lower_case(trimmed(text));
  if (word == "critical") return "error";
  return word == "warn" ? "warning" : word;
}

}  // namespace

int run_worker_main(int argc, char** argv, const registry& tasks) {
  open_standard_files();
  char name[] = "worker";
  char* alone[] = {name, nullptr};
  if (argc < 1) {  // the program was started without a name
    argc = 1;
    argv = alone;
  }
  CLI::App app{"A Leveret worker: executes jobs of the tasks compiled into it."};
  worker_command_options options;
  worker_options& chosen = options.worker;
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
  add("--threads", "LEVERET_THREADS", chosen.threads, "Threads that run handlers (default: one a core)")
      ->check(CLI::Range(1, 4096));
  app.add_flag("--burst", chosen.burst, "End when the queues are empty and nothing is running");
  add("--default-task", "LEVERET_DEFAULT_TASK", chosen.default_task, "Task that gets objects without a \"task\"");
  add("--grace", "LEVERET_GRACE", grace, "Time that running jobs get at a stop: 90, 2min (default: 25s)")
      ->transform(seconds_of)
      ->check(CLI::Range(0.0, 86'400.0));
  add("--max-retries", "LEVERET_MAX_RETRIES", chosen.retries.max_retries,
      "Retries where neither job nor task says (default: 3)")
      ->check(CLI::Range(0, 1'000'000));
  add("--prefetch", "LEVERET_PREFETCH", chosen.lim.prefetch_messages,
      "Messages of a queue held at once, at most (default: 64)")
      ->check(CLI::Range(1, 65'535));
  add("--max-memory", "LEVERET_MAX_MEMORY", chosen.max_memory,
      "Memory for messages that are held: 256MB, 1GiB (default: 256MiB)")
      ->transform(bytes_of)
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
  } catch (const CLI::ParseError& stop) {
    if (stop.get_exit_code() == 0) return app.exit(stop);
    std::fprintf(stderr, "%s: %s\n", argv[0], stop.what());
    return 2;
  }
  if (describe_only) {
    describe(tasks);
    return 0;
  }
  chosen.queues = split(chosen.queues);
  chosen.ordered = split(chosen.ordered);
  if (trimmed(chosen.url).empty()) chosen.url = default_url();
  options.grace = std::chrono::milliseconds(std::llround(grace * 1000));
  if (keep_finished >= 0) chosen.lim.keep_finished = std::chrono::seconds(std::llround(std::ceil(keep_finished)));
  return run_worker_command(options, tasks);
}

int run_worker_main(const leveret_plugin_info* tasks, int argc, char** argv) {
  const char* program = argc > 0 ? argv[0] : "worker";
  registry registered;
  try {
    register_plugin(tasks, registered, program);
  } catch (const std::exception& wrong) {
    std::fprintf(stderr, "%s: %s\n", program, wrong.what());
    return 2;
  }
  return run_worker_main(argc, argv, registered);
}

}  // namespace leveret::core
