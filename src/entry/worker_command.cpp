#include "entry/worker_command.hpp"

#include <stdio_ext.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <leveret/version.hpp>
#include <memory>
#include <optional>
#include <sstream>
#include <stdexcept>
#include <thread>

#include "base/surroundings.hpp"
#include "base/system.hpp"
#include "codec/codec.hpp"
#include "entry/stderr_log.hpp"
#include "transports/default_url.hpp"

namespace leveret::core {
namespace {

/// Signals within this time are one request to stop: `timeout` sends one to the worker and one to its process group,
/// and programs that start the worker pass on the Ctrl-C that the terminal sends as well.
constexpr std::chrono::milliseconds kOneRequest{250};

/// After this time the worker prints a line that no child has passed to the application's logging.
constexpr std::chrono::seconds kUnreadLine{10};

/// Sends a notification to systemd if it started this process (sd_notify(3): one datagram to the socket that
/// NOTIFY_SOCKET names). Ignores errors.
void tell_systemd(const char* what) {
  const char* path = std::getenv("NOTIFY_SOCKET");
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  if (path == nullptr || (path[0] != '/' && path[0] != '@') || std::strlen(path) >= sizeof address.sun_path) return;
  std::memcpy(address.sun_path, path, std::strlen(path));
  if (path[0] == '@') address.sun_path[0] = 0;  // in the abstract namespace
  const int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  if (fd < 0) return;
  const auto length = static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + std::strlen(path));
  (void)!sendto(fd, what, std::strlen(what), MSG_NOSIGNAL, reinterpret_cast<const sockaddr*>(&address), length);
  ::close(fd);
}

/// Half the interval at which systemd expects notifications. 0: none are expected.
int watchdog_ms() {
  const char* text = std::getenv("WATCHDOG_USEC");
  const char* who = std::getenv("WATCHDOG_PID");
  if (text == nullptr || (who != nullptr && std::to_string(getpid()) != who)) return 0;
  const long long micros = std::strtoll(text, nullptr, 10);
  return micros > 0 ? static_cast<int>(std::min(micros / 2'000, 3'600'000LL)) : 0;
}

std::string join(const std::vector<std::string>& names) {
  std::string all;
  for (const std::string& name : names) all += (all.empty() ? "" : ", ") + name;
  return all;
}

/// The first names of a list with commas, and how many more it has.
std::string shortened(const std::string& names) {
  constexpr std::size_t kBytes = 2'000;
  const std::size_t end = names.find(", ", kBytes);
  if (end == std::string::npos) return names;
  const auto more = std::count(names.begin() + static_cast<std::ptrdiff_t>(end), names.end(), ',');
  return names.substr(0, end) + " and " + std::to_string(more) + " more";
}

/// Prints what no log level hides. A log in JSON gets it as an entry, so that it has no other lines.
void say(const worker_command_options& options, leveret_log_level level, const char* event, const std::string& text) {
  if (options.log_format == "json") {
    stderr_log("info", "json").log(level, event, {}, text);
  } else {
    std::fprintf(stderr, "%s%s\n", level == LEVERET_ERROR ? "leveret worker: " : "", text.c_str());
  }
}

std::string banner(const worker& w, const registry& tasks, const std::string& threads,
                   const worker_command_options& options) {
  const std::chrono::milliseconds grace = options.grace;
  char time[32] = "all the time they need";
  if (grace <= std::chrono::hours(24))
    std::snprintf(time, sizeof time, "%.3g s", static_cast<double>(grace.count()) / 1000.0);
  std::string text = "leveret " LEVERET_VERSION " worker " + w.options().name;
  text += "\n  broker   " + w.where();
  text += "\n  queues   " + shortened(join(w.options().queues));
  if (!w.options().ordered.empty()) text += "; in order " + join(w.options().ordered);
  text += "\n  tasks    " + shortened(tasks.names());
  text += "\n  threads  " + threads;
  if (options.embedded != nullptr) return text + "\n  stop     by the program: running jobs get " + time;
  return text + "\n  stop     Ctrl-C or SIGTERM: running jobs get " + time + ", a second signal ends them";
}

void print_summary(const worker_summary& s, bool json) {
  const auto ended = static_cast<double>(s.counts.succeeded + s.counts.dead);
  const double rate = s.seconds > 0 ? ended / s.seconds : 0;
  if (json) {
    json_writer out;
    out.begin_object();
    out.member("succeeded").uinteger(s.counts.succeeded);
    out.member("retried").uinteger(s.counts.retried);
    out.member("dead").uinteger(s.counts.dead);
    out.member("expired").uinteger(s.counts.expired);
    out.member("cancelled").uinteger(s.counts.cancelled);
    out.member("returned").uinteger(s.counts.returned);
    (void)out.member("seconds").real(s.seconds);
    (void)out.member("jobs_per_s").real(rate);
    out.member("grace_exceeded").boolean(s.grace_exceeded);
    out.end_object();
    std::printf("%s\n", out.text().c_str());
  } else {
    std::printf("succeeded %llu, retried %llu, dead %llu in %.3f s (%.0f jobs/s)\n",
                static_cast<unsigned long long>(s.counts.succeeded), static_cast<unsigned long long>(s.counts.retried),
                static_cast<unsigned long long>(s.counts.dead), s.seconds, rate);
  }
  std::fflush(stdout);
}

/// Starts the processes that run the handlers. Adds their tasks to `tasks`.
std::unique_ptr<process_pool> start_processes(const worker_command_options& options, registry& tasks,
                                              worker_options& chosen, worker_health& health, log_sink& log) {
  process_settings settings = options.pool;
  settings.threads = chosen.threads != 0 ? chosen.threads : os::usable_cores();
  // A thread that waits for room among the coroutines has already parked its attempt.
  settings.parked = options.concurrency + settings.threads;
  settings.worker = chosen.name;
  settings.default_task = chosen.default_task;
  settings.retries = chosen.retries;
  settings.max_crashes = chosen.max_crashes;
  settings.stopped = chosen.stopped;
  settings.on_ready = [&health] { health.on_child_ready(); };
  settings.drain_patience = options.grace;
  auto processes = std::make_unique<process_pool>(std::move(settings));
  const child_description described = processes->start(&log);
  for (const described_task& one : described.tasks) {
    leveret_task task{};
    task.size = sizeof task;
    task.name = {one.name.data(), one.name.size()};
    task.queue = {one.queue.data(), one.queue.size()};
    task.signature = {one.signature.data(), one.signature.size()};
    task.max_retries = one.max_retries;
    task.call = [](void*, leveret_call*) { return LEVERET_FAILED; };  // never called here
    const std::string why = tasks.add(task, one.source, nullptr, std::chrono::milliseconds(one.hard_limit_ms));
    if (!why.empty()) throw std::invalid_argument(why);
  }
  const auto told = described.facts.find(kFactUrl);
  if (chosen.url.empty() && told != described.facts.end()) chosen.url = told->second;
  if (const auto kept = described.facts.find(kFactKeepFinished); kept != described.facts.end()) {
    chosen.lim.keep_finished = std::chrono::seconds(std::stoll(kept->second));
  }
  if (const auto name = described.facts.find(kFactApplication); name != described.facts.end()) {
    chosen.application = name->second;
  }
  const auto names_in = [&described](const char* fact) {
    std::vector<std::string> names;
    const auto found = described.facts.find(fact);
    std::istringstream text(found == described.facts.end() ? std::string() : found->second);
    for (std::string name; std::getline(text, name, ',');) names.push_back(name);
    return names;
  };
  chosen.ordered_by_tasks = names_in(kFactOrdered);
  chosen.first_queues = names_in(kFactEnded);
  chosen.start_once = names_in(kFactStartOnce);
  return processes;
}

/// Warns of queues for which there is no task, because a misspelt queue stays empty forever. It is not an error,
/// because jobs can be sent to any queue.
void tell_queues_without_tasks(const std::vector<std::string>& queues, const registry& tasks, log_sink& log) {
  const std::vector<std::string> own = queues_of(tasks);
  for (const std::string& queue : queues) {
    const bool is_leverets = queue.rfind("leveret.", 0) == 0;
    if (is_leverets || std::find(own.begin(), own.end(), queue) != own.end()) continue;
    log.log(LEVERET_INFO, "queue_without_tasks", {},
            "no task of this worker belongs to queue \"" + queue +
                "\": only jobs that are sent there by name come; its " + "tasks belong to " + join(own));
  }
}

/// Warns once for each limit that threads cannot enforce. Returns the function for the hard limits that jobs bring.
std::function<void(const registered_task&)> warn_of_limits(const registry& tasks, const std::string& remedy,
                                                           log_sink& log) {
  const auto warn = [remedy, &log](const registered_task& task, const char* limit) {
    log.log(LEVERET_WARNING, "limit_ignored", {},
            limit + (" of task \"" + task.name) + "\" has no effect, because a thread cannot be killed; " + remedy);
  };
  for (const auto& task : tasks.tasks()) {
    if (task->hard_limit.count() > 0) warn(*task, "the hard limit");
    if (task->memory_limit > 0) warn(*task, "the memory limit");
  }
  const auto warned = std::make_shared<std::vector<std::atomic<bool>>>(tasks.tasks().size());
  return [warn, warned](const registered_task& task) {
    if (task.hard_limit.count() == 0 && !(*warned)[task.index].exchange(true)) warn(task, "the hard limit in jobs");
  };
}

/// Waits until the worker is asked to stop or its burst has finished, and stops it.
worker_summary run_until_stopped(worker& w, const worker_command_options& options, const stop_requests& requests,
                                 worker_health& health, log_sink& log) {
  const bool is_service = options.embedded == nullptr;
  if (is_service && requests.count() == 0) tell_systemd("READY=1");
  const int watchdog = is_service ? watchdog_ms() : 0;
  const auto wait = [&requests, site = options.site](int milliseconds) {
    if (site == nullptr) return requests.wait(milliseconds);
    requests.wait(milliseconds > 0 ? std::min(milliseconds, 2'000) : 2'000);
    site->print_unread(kUnreadLine);
  };
  while (requests.count() == 0 && !w.finished()) {
    wait(watchdog > 0 ? std::min(watchdog, 1'000) : 1'000);
    health.on_connection(w.how_it_is());
    // As /livez, so that systemd restarts a worker that hangs or needs a new password.
    if (watchdog > 0 && health.is_live(w.look(std::chrono::milliseconds(watchdog)))) tell_systemd("WATCHDOG=1");
  }
  if (is_service) tell_systemd("STOPPING=1");
  const bool asked = requests.count() > 0;
  const auto log_stop = [&log] { log.log(LEVERET_INFO, "stopping", {}, "no new jobs start; running jobs may finish"); };
  const bool processes_log = options.site != nullptr && options.site->is_wanted();
  if (asked && processes_log) log_stop();  // while they are still there

  // `stop` blocks during the grace period, and this thread continues to wait for a second signal.
  worker_summary summary;
  std::atomic<bool> stopped{false};
  std::thread stopping([&] {
    summary = w.stop(options.grace);
    stopped.store(true);
    requests.wake();
  });
  int first_request = 1;  // the number of its signals
  if (asked) {
    const auto until = std::chrono::steady_clock::now() + kOneRequest;
    while (!stopped.load() && std::chrono::steady_clock::now() < until) requests.wait(10);
    first_request = requests.count();
    if (!processes_log) log_stop();
  }
  while (!stopped.load()) {
    if (requests.count() > first_request) w.hurry();
    wait(-1);
  }
  stopping.join();
  return summary;
}

int run(const worker_command_options& options, const registry& own_tasks) {
  const bool is_embedded = options.embedded != nullptr;
  const auto shared_log = std::make_shared<stderr_log>(options.log_level, options.log_format, options.site);
  log_sink& log = *shared_log;
  if (!is_embedded) print_by_lines();
  for (const std::string& text : options.warnings) log.log(LEVERET_WARNING, "setting_ignored", {}, text);
  worker_health own_health;
  worker_health& health = is_embedded ? own_health : command_health();
  const auto server = options.health.empty() ? nullptr : health.serve(options.health);
  worker_options chosen = options.worker;
  chosen.name = default_worker_name();
  if (!options.worker.name.empty()) chosen.name.replace(0, chosen.name.rfind(':'), options.worker.name);

  if (options.pool.command.empty()) {
    chosen.on_hard_limit = warn_of_limits(own_tasks, options.remedy_for_limits, log);
    own_tasks.enter_lifespans();
  }
  chosen.used_by_handlers.push_back(shared_log);

  stop_requests of_signals;
  std::optional<signal_watch> signals;
  if (!is_embedded) signals.emplace(of_signals);
  const stop_requests& requests = is_embedded ? *options.embedded : of_signals;
  chosen.on_finished = [&requests] { requests.wake(); };
  chosen.stopped = [&requests] { return requests.count() != 0; };
  registry tasks_of_processes;
  std::unique_ptr<process_pool> processes;
  if (!options.pool.command.empty()) {
    try {
      processes = start_processes(options, tasks_of_processes, chosen, health, log);
    } catch (const start_stopped&) {
      print_summary({}, options.json || options.log_format == "json");
      return 0;
    }
    if (os::resident_bytes(getpid()) == 0) {
      log.log(LEVERET_WARNING, "memory_not_measured", {}, "limits of memory have no effect here; mount /proc");
    }
    // All jobs that can run without a thread must fit into the prefetch, even if each has a message of its own.
    chosen.lim.prefetch_messages = std::max(chosen.lim.prefetch_messages, std::min(processes->threads(), 65'535u));
  }
  const registry& tasks = processes ? tasks_of_processes : own_tasks;
  if (chosen.url.empty()) chosen.url = default_url();
  if (chosen.application.empty() && !tasks.tasks().empty()) {
    const std::string& plugin = tasks.tasks().front()->source;
    chosen.application = plugin.substr(plugin.rfind('/') + 1);
  }
  std::optional<kept_surroundings> surroundings;
  if (!is_embedded && !processes) surroundings.emplace();
  worker w(std::move(chosen), tasks, log, std::move(processes));
  w.start();
  if (!options.quiet && requests.count() == 0) {
    std::string threads = std::to_string(w.options().threads);
    if (!options.pool.command.empty()) {
      threads += " in each of " + std::to_string(options.pool.processes) +
                 (options.pool.processes == 1 ? " process" : " processes");
    }
    say(options, LEVERET_INFO, "started", banner(w, tasks, threads, options));
  }

  if (options.worker.default_task.empty()) tell_queues_without_tasks(options.worker.queues, tasks, log);

  const worker_health::attached known(health, w, !options.pool.command.empty());
  const worker_summary summary = run_until_stopped(w, options, requests, health, log);
  if (!is_embedded || options.json) print_summary(summary, options.json || options.log_format == "json");
  if (summary.grace_exceeded) {
    if (options.site != nullptr) options.site->print_unread();
    say(options, LEVERET_ERROR, "grace_exceeded",
        summary.was_locked_out
            ? "cannot store how the last jobs have ended, because the password is refused; they will start again"
            : "running jobs did not end within the grace period; they will start again, which uses up no retry");
    if (is_embedded) return 1;
    std::fflush(stderr);
    std::_Exit(1);  // their threads still run, so nothing may be destroyed
  }
  return 0;
}

}  // namespace

void print_by_lines() {
  if (__fbufsize(stdout) == 0) (void)std::setvbuf(stdout, nullptr, _IOLBF, BUFSIZ);
}

worker_health& command_health() {
  static worker_health health;
  return health;
}

int run_worker_command(const worker_command_options& options, const registry& tasks) {
  return with_errors_printed(options, [&] { return run(options, tasks); });
}

int with_errors_printed(const worker_command_options& options, const std::function<int()>& run) {
  try {
    return run();
  } catch (const std::invalid_argument& wrong) {
    say(options, LEVERET_ERROR, "worker_failed", wrong.what());
    return 2;
  } catch (const child_refused&) {
    return 2;  // it has printed the reason
  } catch (const error& failed) {
    say(options, LEVERET_ERROR, "worker_failed", failed.what());
    return failed.code() == errc::unsupported || failed.code() == errc::not_found ? 2 : 1;
  } catch (const std::exception& failed) {
    say(options, LEVERET_ERROR, "worker_failed", failed.what());
    return 1;
  }
}

}  // namespace leveret::core
