/// Workers for Python: the command, a worker inside this process, and the tasks of plugins.
#include "worker.hpp"

#include <nanobind/stl/function.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include <algorithm>
#include <chrono>
#include <leveret/error.hpp>
#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "arguments.hpp"
#include "base/system.hpp"
#include "entry/metrics.hpp"
#include "entry/stderr_log.hpp"
#include "entry/worker_command.hpp"
#include "gil.hpp"
#include "handlers.hpp"
#include "handlers/attempt_times.hpp"
#include "handlers/plugin.hpp"
#include "handlers/registry.hpp"
#include "kept_log.hpp"
#include "message/queue_names.hpp"

namespace leveret::bindings {
namespace {

using clock = std::chrono::steady_clock;
using std::chrono::milliseconds;

void load(const std::vector<std::string>& plugins, core::registry& into) {
  for (const std::string& path : plugins) core::load_plugin(path, into);
}

milliseconds to_milliseconds(double seconds) { return milliseconds(static_cast<std::int64_t>(seconds * 1000)); }

/// Reads a leveret._structs.CommandOptions.
core::worker_command_options command_options_of(nb::handle given) {
  core::worker_command_options options;
  read_field(given, "child_command", options.pool.command);
  read_field(given, "processes", options.pool.processes);
  read_field(given, "preload", options.pool.preload);
  read_field(given, "interrupts", options.pool.interrupts);
  read_field(given, "max_jobs_per_child", options.pool.max_jobs_per_child);
  read_field(given, "max_bytes_per_child", options.pool.max_bytes_per_child);
  read_field(given, "waiting_process", options.pool.waiting_process);
  read_field(given, "concurrency", options.concurrency);
  read_field(given, "json", options.json);
  read_field(given, "quiet", options.quiet);
  read_field(given, "log_format", options.log_format);
  read_field(given, "site_log", options.site);
  options.grace = to_milliseconds(field<double>(given, "grace"));
  if (!options.pool.preload) options.pool.start_early = core::os::usable_cores() - 1;
  options.pool.adopt = true;
  const bool recycles = options.pool.max_jobs_per_child != 0 || options.pool.max_bytes_per_child != 0;
  if (options.pool.command.empty() && (recycles || options.pool.processes > 1)) {
    options.warnings = {
        "--processes, --max-jobs-per-child and --max-memory-per-child have no effect with --pool threads"};
  }
  return options;
}

int run_command(nb::handle worker, nb::handle command) {
  core::worker_command_options options = command_options_of(command);
  options.worker = worker_options_of(worker);
  read_field(worker, "log_level", options.log_level);
  const auto plugins = field<std::vector<std::string>>(worker, "plugins");
  const gil_released released;
  core::registry tasks;
  load(plugins, tasks);
  return core::run_worker_command(options, tasks);
}

std::optional<std::tuple<bool, bool, std::string>> liveness(double patience) {
  const auto found = core::command_health().check(to_milliseconds(patience));
  if (!found) return std::nullopt;
  return std::tuple(found->live, found->ready, found->detail);
}

/// A worker on threads of this process. Only such a worker can serve memory://.
class embedded_worker {
 public:
  embedded_worker(nb::handle options, nb::handle handlers, bool keep_log)
      : used_(std::make_unique<used_by_threads>(field<std::string>(options, "log_level"), keep_log)),
        kept_(used_->kept) {
    load(field<std::vector<std::string>>(options, "plugins"), used_->tasks);
    if (!handlers.is_none()) add_handlers(handlers, used_->tasks);
    worker_ = std::make_unique<core::worker>(worker_options_of(options), used_->tasks, *used_->log);
    const gil_released released;
    used_->tasks.enter_lifespans();
  }
  embedded_worker(const embedded_worker&) = delete;
  embedded_worker& operator=(const embedded_worker&) = delete;
  ~embedded_worker() {
    const gil_released released;
    worker_.reset();
  }

  void start() {
    const gil_released released;
    get().start();
  }
  bool wait_finished(double seconds) {
    const auto deadline = clock::now() + to_milliseconds(std::min(seconds, 1e9));
    for (;;) {
      bool finished = false;
      {
        const gil_released released;
        finished = get().wait_finished(std::min(deadline, clock::now() + kSignalSlice));
      }
      if (finished || clock::now() >= deadline) return finished;
      if (PyErr_CheckSignals() != 0) throw nb::python_error();
    }
  }
  nb::dict stop(double grace) {
    core::worker_summary summary;
    {
      const gil_released released;
      summary = get().stop(to_milliseconds(grace));
    }
    if (summary.grace_exceeded) leave_behind();
    nb::dict out = counts_to_python(summary.counts);
    out["seconds"] = summary.seconds;
    out["grace_exceeded"] = summary.grace_exceeded;
    return out;
  }
  void hurry() { get().hurry(); }

  /// For the child after a fork: the worker's threads do not exist there, so it can neither be used nor stopped.
  void abandon() noexcept {
    std::ignore = worker_.release();
    kept_ = nullptr;  // the parent's threads may have had its lock
    leave_behind();
  }
  /// (level, event, job, text) of the log lines since the last call, for workers that store their log.
  list_of<tuple_of<int, nb::str, nb::str, nb::str>> take_log(double seconds) {
    std::vector<kept_log::entry> entries;
    if (kept_ != nullptr) {
      const gil_released released;
      entries = kept_->take(to_milliseconds(seconds));
    }
    nb::list out;
    for (const kept_log::entry& e : entries) {
      out.append(nb::make_tuple(static_cast<int>(e.level), text(e.event), text(e.job), text(e.text)));
    }
    return out;
  }
  void wake_log() {
    if (kept_ != nullptr) kept_->wake();
  }

 private:
  [[nodiscard]] core::worker& get() const {
    if (!worker_) throw closed("cannot use this worker: it belongs to the parent process; start one after fork");
    return *worker_;
  }
  /// Never frees what threads of this process or its parent may still use.
  void leave_behind() noexcept { std::ignore = used_.release(); }

  struct used_by_threads {
    used_by_threads(const std::string& log_level, bool keep_log) {
      if (keep_log) {
        auto keeps = std::make_unique<kept_log>(core::log_level_of(log_level));
        kept = keeps.get();
        log = std::move(keeps);
      } else {
        log = std::make_unique<core::stderr_log>(log_level);
      }
    }
    core::registry tasks;
    std::unique_ptr<core::log_sink> log;
    kept_log* kept = nullptr;  // the same object as `log`, if it stores lines
  };
  std::unique_ptr<used_by_threads> used_;
  kept_log* kept_ = nullptr;  // inside `used_`, even after that was released
  std::unique_ptr<core::worker> worker_;
};

}  // namespace

core::worker_options worker_options_of(nb::handle given) {
  core::worker_options options;
  read_field(given, "url", options.url);
  read_field(given, "queues", options.queues);
  read_field(given, "threads", options.threads);
  read_field(given, "burst", options.burst);
  read_field(given, "ordered", options.ordered);
  read_field(given, "ordered_by_tasks", options.ordered_by_tasks);
  read_field(given, "ended_queues", options.first_queues);
  read_field(given, "default_task", options.default_task);
  read_field(given, "max_retries", options.retries.max_retries);
  read_field(given, "max_crashes", options.max_crashes);
  read_field(given, "prefetch", options.lim.prefetch_messages);
  read_field(given, "max_memory", options.max_memory);
  read_field(given, "name", options.name);
  if (const auto seconds = field<std::optional<std::int64_t>>(given, "keep_finished")) {
    options.lim.keep_finished = std::chrono::seconds(*seconds);
  }
  return options;
}

nb::dict counts_to_python(const core::tally& counts) {
  nb::dict out;
  out["succeeded"] = counts.succeeded;
  out["retried"] = counts.retried;
  out["dead"] = counts.dead;
  out["expired"] = counts.expired;
  out["cancelled"] = counts.cancelled;
  out["returned"] = counts.returned;
  return out;
}

void init_worker(nb::module_& m) {
  nb::class_<embedded_worker>(m, "Worker", "A worker on threads of this process.")
      .def(nb::init<nb::handle, nb::handle, bool>(), nb::arg("options"), nb::arg("handlers") = nb::none(),
           nb::arg("keep_log") = false, "`options` is a WorkerOptions.")
      .def("start", &embedded_worker::start, "Opens the broker. The worker consumes when this returns.")
      .def("wait_finished", &embedded_worker::wait_finished, nb::arg("seconds"),
           "Waits for a burst. Returns whether it has emptied its queues in time.")
      .def("stop", &embedded_worker::stop, nb::arg("grace"),
           nb::sig("def stop(self, grace: float) -> leveret._structs.WorkerSummary"),
           "Lets running jobs finish within `grace` seconds. Returns the counts.")
      .def("hurry", &embedded_worker::hurry, "Ends the grace period of a `stop` that another thread has called.")
      .def("take_log", &embedded_worker::take_log, nb::arg("seconds"),
           "Returns (level, event, job, text) for each log entry since the last call. Waits for the first one. Needs "
           "keep_log.")
      .def("wake_log", &embedded_worker::wake_log, "Ends a wait of take_log.")
      .def("abandon", &embedded_worker::abandon, "After fork, in the child: never touch the parent's worker again.");
  m.def("run_worker_command", &run_command, nb::arg("worker"), nb::arg("command"),
        "Runs a worker with WorkerOptions and CommandOptions until it stops, and returns its exit code. It handles "
        "SIGTERM and SIGINT, so call it on the main thread. Raises ValueError if a plugin cannot be loaded.");
  m.def("running_worker", &liveness, nb::arg("patience"), nb::call_guard<gil_released>(),
        "(live, ready, what is wrong) of the worker of run_worker_command; None if none runs.");
  m.def(
      "running_worker_has_fact", [](const std::string& prefix) { return core::command_health().has_fact(prefix); },
      nb::arg("prefix"), nb::call_guard<gil_released>(),
      "Whether the worker of run_worker_command has read a fact whose name has this prefix. It reads them twice a "
      "second.");
  m.def("worker_measures", &core::worker::newest_measures, nb::call_guard<gil_released>(),
        "What the running worker of this process has measured since it started, as in its reports; None if none runs.");
  m.def("worker_metrics", &core::worker_metrics, nb::arg("ready"), nb::arg("measured"), nb::arg("url"),
        "The metrics for a text of `worker_measures`: src/entry/metrics.hpp.");
  m.def("render_metrics", &core::render_metrics, nb::arg("families"), nb::arg("accept"), nb::arg("comment"),
        "The content type and the text of metrics, for a request's header Accept.");
  m.attr("prometheus_type") = core::kPrometheusType;
  m.attr("open_metrics_type") = core::kOpenMetricsType;
  m.def("running_worker_url", &core::worker::newest_url,
        "The broker's URL of the running worker of this process, with its password; empty if none runs.");
  m.def(
      "measure_bounds",
      [] {
        nb::list bounds;
        for (const std::int64_t bound : core::kDurationBounds) bounds.append(static_cast<double>(bound) / 1000);
        return nb::tuple(bounds);
      },
      nb::sig("def measure_bounds() -> tuple[float, ...]"),
      "The upper bounds, in seconds, of the durations that `worker_measures` counts together.");
  m.def("priority_queue", &core::priority_queue, nb::arg("queue"), nb::arg("priority"),
        R"(The queue for jobs of a queue with priority "high", "normal" or "low". Raises ValueError.)");
  m.def(
      "load_plugins",
      [](const std::vector<std::string>& plugins) {
        core::registry tasks;
        load(plugins, tasks);
        nb::list out;
        for (const auto& task : tasks.tasks()) {
          nb::dict one;
          one["name"] = task->name;
          one["queue"] = task->queue.empty() ? std::string(core::kNativeQueue) : task->queue;
          one["max_retries"] = task->max_retries;
          one["signature"] = task->signature;
          one["source"] = task->source;
          out.append(one);
        }
        return out;
      },
      nb::arg("plugins"),
      nb::sig("def load_plugins(plugins: collections.abc.Sequence[str]) -> list[leveret._structs.PluginTask]"),
      "Loads plugins and returns their tasks. This runs their code, and they stay loaded.");
}

}  // namespace leveret::bindings
