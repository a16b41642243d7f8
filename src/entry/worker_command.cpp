#include "entry/worker_command.hpp"

#include <poll.h>
#include <stdio_ext.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <csignal>
#include <cstddef>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <leveret/version.hpp>
#include <memory>
#include <mutex>
#include <sstream>
#include <stdexcept>
#include <thread>

#include "base/system.hpp"
#include "codec/codec.hpp"
#include "entry/stderr_log.hpp"
#include "pools/processes.hpp"
#include "transports/default_url.hpp"
#include "worker/worker.hpp"

namespace leveret::core {
namespace {

// The variables that the signal handler uses. Only one worker command can run in a process, because signals belong to
// the process.
volatile std::sig_atomic_t signals_seen = 0;
int signal_fd = -1;

/// Signals within this time are one request to stop: `timeout` sends one to the worker and one to its process group,
/// and programs that start the worker pass on the Ctrl-C that the terminal sends as well.
constexpr std::chrono::milliseconds kOneRequest{250};

/// After this time the worker prints a line that no child has passed to the application's logging.
constexpr std::chrono::seconds kUnreadLine{10};

void on_signal(int) {
  const int saved = errno;
  signals_seen = signals_seen + 1;
  os::set_event(signal_fd);
  errno = saved;
}

/// The signals that ask for a stop. The others would end the worker too, but without the grace period.
constexpr std::array kStopSignals{SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1};

/// Handles those signals while it exists, and restores the previous handlers afterwards.
class signal_watch {
 public:
  signal_watch() : fd_(os::make_event()) {
    signal_fd = fd_;
    signals_seen = 0;
    struct sigaction action{};
    action.sa_handler = on_signal;
    sigemptyset(&action.sa_mask);
    action.sa_flags = SA_RESTART;
    for (std::size_t i = 0; i < kStopSignals.size(); ++i) {
      const int number = kStopSignals[i];
      sigaction(number, nullptr, &before_[i]);
      // `nohup` ignores SIGHUP, and a program with a worker inside may handle SIGUSR1 itself.
      if (number == SIGTERM || number == SIGINT || before_[i].sa_handler == SIG_DFL)
        sigaction(number, &action, nullptr);
    }
    // The program that started this one may ignore SIGCHLD. Then this worker and its handlers could not learn how a
    // process ended.
    struct sigaction children{};
    if (sigaction(SIGCHLD, nullptr, &children) == 0 && children.sa_handler == SIG_IGN) std::signal(SIGCHLD, SIG_DFL);
  }
  ~signal_watch() {
    for (std::size_t i = 0; i < kStopSignals.size(); ++i) sigaction(kStopSignals[i], &before_[i], nullptr);
    signal_fd = -1;
    ::close(fd_);
  }
  signal_watch(const signal_watch&) = delete;
  signal_watch& operator=(const signal_watch&) = delete;

  /// Any thread.
  void wake() const { os::set_event(fd_); }
  /// Waits for a signal, for `wake`, or until the time has passed (-1: no limit).
  void wait(int milliseconds = -1) const {
    pollfd p{fd_, POLLIN, 0};
    if (poll(&p, 1, milliseconds) > 0) os::clear_event(fd_);
  }

 private:
  int fd_;
  std::array<struct sigaction, kStopSignals.size()> before_{};
};

// The running worker, for functions that query its state.
std::mutex running_mutex;
const worker* running = nullptr;
/// When it stops being ready unless a child is. A replacement should not make it flap.
std::atomic<loop::clock::time_point> ready_until{loop::clock::time_point::max()};
constexpr std::chrono::seconds kReplacement{3};

class announced {
 public:
  explicit announced(const worker& w) { set(&w); }
  ~announced() { set(nullptr); }
  announced(const announced&) = delete;
  announced& operator=(const announced&) = delete;

 private:
  static void set(const worker* w) {
    const std::lock_guard<std::mutex> lock(running_mutex);
    running = w;
  }
};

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
                   std::chrono::milliseconds grace) {
  char time[32] = "all the time they need";
  if (grace <= std::chrono::hours(24))
    std::snprintf(time, sizeof time, "%.3g s", static_cast<double>(grace.count()) / 1000.0);
  std::string text = "leveret " LEVERET_VERSION " worker " + w.options().name;
  text += "\n  broker   " + w.where();
  text += "\n  queues   " + shortened(join(w.options().queues));
  if (!w.options().ordered.empty()) text += "; in order " + join(w.options().ordered);
  text += "\n  tasks    " + shortened(tasks.names());
  text += "\n  threads  " + threads;
  return text + "\n  stop     Ctrl-C or SIGTERM: running jobs get " + time + ", a second signal ends them";
}

void print_summary(const worker_summary& s, bool json) {
  const auto ended = static_cast<double>(s.counts.succeeded + s.counts.dead);
  const double rate = s.seconds > 0 ? ended / s.seconds : 0;
  if (json) {
    json_writer out;
    out.begin_object();
    const auto number = [&out](const char* key, std::uint64_t value) {
      (void)out.key(key);
      out.uinteger(value);
    };
    number("succeeded", s.counts.succeeded);
    number("retried", s.counts.retried);
    number("dead", s.counts.dead);
    number("expired", s.counts.expired);
    number("cancelled", s.counts.cancelled);
    number("returned", s.counts.returned);
    (void)out.key("seconds");
    (void)out.real(s.seconds);
    (void)out.key("jobs_per_s");
    (void)out.real(rate);
    (void)out.key("grace_exceeded");
    out.boolean(s.grace_exceeded);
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
                                              worker_options& chosen, log_sink& log) {
  process_settings settings = options.pool;
  settings.threads = chosen.threads != 0 ? chosen.threads : os::usable_cores();
  // A thread that waits for room among the coroutines has already parked its attempt.
  settings.parked = options.concurrency + settings.threads;
  settings.worker = chosen.name;
  settings.default_task = chosen.default_task;
  settings.retries = chosen.retries;
  settings.max_crashes = chosen.max_crashes;
  settings.stopped = [] { return signals_seen != 0; };
  settings.on_ready = [] { ready_until = loop::clock::now() + kReplacement; };
  settings.drain_patience = options.grace;
  settings.adopt = true;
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

int run(const worker_command_options& options, const registry& own_tasks) {
  stderr_log log(options.log_level, options.log_format, options.site);
  print_by_lines();
  worker_options chosen = options.worker;
  chosen.name = default_worker_name();
  if (!options.worker.name.empty()) chosen.name.replace(0, chosen.name.rfind(':'), options.worker.name);

  const signal_watch signals;
  chosen.on_finished = [&signals] { signals.wake(); };
  chosen.stopped = [] { return signals_seen != 0; };
  registry tasks_of_processes;
  std::unique_ptr<process_pool> processes;
  if (!options.pool.command.empty()) {
    try {
      processes = start_processes(options, tasks_of_processes, chosen, log);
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
  worker w(std::move(chosen), tasks, log, std::move(processes));
  w.start();
  if (!options.quiet && signals_seen == 0) {
    std::string threads = std::to_string(w.options().threads);
    if (!options.pool.command.empty()) {
      threads += " in each of " + std::to_string(options.pool.processes) +
                 (options.pool.processes == 1 ? " process" : " processes");
    }
    say(options, LEVERET_INFO, "started", banner(w, tasks, threads, options.grace));
  }

  if (options.worker.default_task.empty()) tell_queues_without_tasks(options.worker.queues, tasks, log);

  ready_until = options.pool.command.empty() ? loop::clock::time_point::max() : loop::clock::now() + kReplacement;
  const announced known(w);
  if (signals_seen == 0) tell_systemd("READY=1");
  const int watchdog = watchdog_ms();
  const auto wait = [&signals, site = options.site](int milliseconds) {
    if (site == nullptr) return signals.wait(milliseconds);
    signals.wait(milliseconds > 0 ? std::min(milliseconds, 2'000) : 2'000);
    site->print_unread(kUnreadLine);
  };
  while (signals_seen == 0 && !w.finished()) {
    wait(watchdog > 0 ? watchdog : -1);
    // Only while the loop runs, so that systemd restarts a worker that hangs.
    if (watchdog > 0 && w.look(std::chrono::milliseconds(watchdog)).live) tell_systemd("WATCHDOG=1");
  }
  tell_systemd("STOPPING=1");
  const bool asked = signals_seen > 0;
  const auto log_stop = [&log] { log.log(LEVERET_INFO, "stopping", {}, "no new jobs start; running jobs may finish"); };
  const bool processes_log = options.site != nullptr && options.site->is_wanted();
  if (asked && processes_log) log_stop();  // while they are still there

  // `stop` blocks during the grace period, and this thread continues to wait for a second signal.
  worker_summary summary;
  std::atomic<bool> stopped{false};
  std::thread stopping([&] {
    summary = w.stop(options.grace);
    stopped.store(true);
    signals.wake();
  });
  int first_request = 1;  // the number of its signals
  if (asked) {
    const auto until = std::chrono::steady_clock::now() + kOneRequest;
    while (!stopped.load() && std::chrono::steady_clock::now() < until) signals.wait(10);
    first_request = signals_seen;
    if (!processes_log) log_stop();
  }
  while (!stopped.load()) {
    if (signals_seen > first_request) w.hurry();
    wait(-1);
  }
  stopping.join();

  print_summary(summary, options.json || options.log_format == "json");
  if (summary.grace_exceeded) {
    if (options.site != nullptr) options.site->print_unread();
    say(options, LEVERET_ERROR, "grace_exceeded",
        "running jobs did not end within the grace period; they will start again, which uses up no retry");
    std::fflush(stderr);
    std::_Exit(1);  // their threads still run, so nothing may be destroyed
  }
  return 0;
}

}  // namespace

void print_by_lines() {
  if (__fbufsize(stdout) == 0) (void)std::setvbuf(stdout, nullptr, _IOLBF, BUFSIZ);
}

std::optional<worker::liveness> running_worker(std::chrono::milliseconds patience) {
  const std::lock_guard<std::mutex> lock(running_mutex);
  if (running == nullptr) return std::nullopt;
  worker::liveness found = running->look(patience);
  if (found.ready && loop::clock::now() > ready_until.load()) {
    found.ready = false;
    found.detail = "no process can run a job: they load the app, or fail to; see the worker's log";
  }
  return found;
}

bool running_worker_has_fact(const std::string& prefix) {
  const std::lock_guard<std::mutex> lock(running_mutex);
  return running != nullptr && running->has_fact(prefix);
}

int run_worker_command(const worker_command_options& options, const registry& tasks) {
  try {
    return run(options, tasks);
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
