#include "pools/child_processes.hpp"

#include <fcntl.h>
#include <poll.h>
#include <spawn.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <stdexcept>
#include <system_error>
#include <utility>

#include "base/signals_blocked.hpp"
#include "base/system.hpp"
#include "pools/template_process.hpp"

extern char** environ;

namespace leveret::core {
namespace {

/// How often to look for orphans that have ended, because there is no event for that.
constexpr int kReapEveryMs = 500;

std::string because(int code) { return std::generic_category().message(code); }

/// Kills the processes of a session whose leader has ended.
void end_session(pid_t leader) {
  ::kill(-leader, SIGKILL);  // usually all of them; without /proc at least some
  std::vector<pid_t> killed;
  for (bool more = true; more;) {  // a process may start another one just before it is killed
    more = false;
    for (const pid_t pid : os::followers_of(leader)) {
      if (std::find(killed.begin(), killed.end(), pid) != killed.end()) continue;
      ::kill(pid, SIGKILL);
      killed.push_back(pid);
      more = true;
    }
  }
}

/// Asks the template for a child. If that fails, the template has died, and its successor is asked.
void ask_for(int socket, std::uint32_t child) { (void)!send(socket, &child, sizeof child, MSG_NOSIGNAL); }

std::vector<char*> null_terminated(std::vector<std::string>& texts) {
  std::vector<char*> all;
  all.reserve(texts.size() + 1);
  for (std::string& text : texts) all.push_back(text.data());
  all.push_back(nullptr);
  return all;
}

/// The environment of this process, with `variables` in place of those of the same names.
std::vector<std::string> environment_with(const std::vector<std::string>& variables) {
  std::vector<std::string> all = variables;
  for (char** own = environ; own != nullptr && *own != nullptr; ++own) {
    const auto replaces = [own](const std::string& given) {
      return std::strncmp(*own, given.c_str(), given.find('=') + 1) == 0;
    };
    if (std::none_of(variables.begin(), variables.end(), replaces)) all.emplace_back(*own);
  }
  return all;
}

}  // namespace

std::string describe(const child_end& end) {
  if (!end.error.empty()) return end.error;
  if (WIFSIGNALED(end.status)) return "was killed by " + os::signal_name(WTERMSIG(end.status));
  return "ended with exit code " + std::to_string(WEXITSTATUS(end.status));
}

std::string megabytes(std::int64_t bytes) { return std::to_string(bytes >> 20) + " MiB"; }

child_processes::child_processes(std::vector<std::string> command, int memory, int extra, events on, bool adopt,
                                 child_program program)
    : command_(std::move(command)),
      program_(std::move(program)),
      memory_(memory),
      extra_(extra),
      on_(std::move(on)),
      adopt_(adopt) {
  // Where that fails, as under some emulators, each child loads for itself.
  forks_ = adopt_ && os::adopt_orphans() && on_.template_ended;
  try {
    news_ = os::make_event();
    wake_ = os::make_event();
    const signals_blocked blocked;
    thread_ = std::thread([this] { watch(); });
  } catch (const std::runtime_error&) {
    close(news_);
    close(wake_);
    throw;
  }
}

child_processes::~child_processes() {
  stop();
  close(news_);
  close(wake_);
}

void child_processes::wake() const noexcept { os::set_event(wake_); }

void child_processes::start(std::uint32_t child) {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    to_start_.push_back(child);
  }
  wake();
}

void child_processes::kill(std::uint32_t child, int signal) {
  const std::lock_guard<std::mutex> lock(mutex_);
  // The process id cannot belong to another process, because children are reaped under this lock.
  if (child < running_.size() && running_[child].pid != 0) ::kill(running_[child].pid, signal);
}

void child_processes::if_has_programs(std::uint32_t child, std::function<void()> then) {
  if (const pid_t leader = pid(child)) {
    const std::lock_guard<std::mutex> lock(mutex_);
    to_search_[{child, leader}] = std::move(then);
  }
  wake();
}

void child_processes::search_programs() {
  std::unique_lock<std::mutex> lock(mutex_);
  const auto asked = std::exchange(to_search_, {});
  lock.unlock();
  for (const auto& [whose, then] : asked) {
    const auto [child, leader] = whose;
    // Only this thread reaps, so no other process takes the child's place during the search.
    if (pid(child) == leader && !os::followers_of(leader).empty()) then();
  }
}

pid_t child_processes::pid(std::uint32_t child) const {
  const std::lock_guard<std::mutex> lock(mutex_);
  return child < running_.size() ? running_[child].pid : 0;
}

pid_t child_processes::loading_pid(std::uint32_t child) const {
  const pid_t own = pid(child);
  const std::lock_guard<std::mutex> lock(mutex_);
  return own != 0 ? own : template_.pid;
}

void child_processes::stop(std::chrono::milliseconds patience) {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    stopping_ = true;
    template_patience_ = patience;
    to_start_.clear();
    for (const process& p : running_) {
      if (p.pid != 0) ::kill(p.pid, SIGKILL);
    }
  }
  wake();
  if (thread_.joinable()) thread_.join();
}

void child_processes::watch() {
  std::vector<pollfd> fds;
  std::vector<std::uint32_t> who;
  for (;;) {
    // poll skips negative descriptors. The socket is left out while no answer is due, because it may have been closed.
    fds.assign({{wake_, POLLIN, 0},
                {news_, POLLIN, 0},
                {asked_.empty() ? -1 : socket_, POLLIN, 0},
                {template_.handle, POLLIN, 0}});
    const std::size_t first = fds.size();
    who.clear();
    std::deque<std::uint32_t> to_start;
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      to_start.swap(to_start_);
      for (std::uint32_t i = 0; i < running_.size(); ++i) {
        if (running_[i].pid == 0) continue;
        fds.push_back({running_[i].handle, POLLIN, 0});
        who.push_back(i);
      }
      if (stopping_ && who.empty() && template_.pid == 0) return;
      if (stopping_ && who.empty()) fds.clear();
    }
    if (fds.empty()) {
      end_template();
      continue;
    }
    if (!to_start.empty()) {
      for (const std::uint32_t child : to_start) begin(child);
      continue;
    }
    // Not while an answer is due: a forked child that has already ended would be taken for an orphan.
    if (adopt_ && asked_.empty()) reap_adopted();
    if (poll(fds.data(), fds.size(), adopt_ ? kReapEveryMs : -1) < 0) continue;
    if ((fds[0].revents & POLLIN) != 0) {
      os::clear_event(wake_);
      search_programs();
    }
    if (fds[2].revents != 0) take_forked();
    if ((fds[1].revents & POLLIN) != 0) {
      os::clear_event(news_);
      on_.news();
    }
    for (std::size_t i = 0; i < who.size(); ++i) {
      if ((fds[first + i].revents & POLLIN) == 0) continue;
      if (std::optional<child_end> end = reap(running_[who[i]])) {
        end->child = who[i];
        on_.ended(*end);
      }
    }
    if ((fds[3].revents & POLLIN) == 0) continue;
    if (std::optional<child_end> end = reap(template_)) on_template_end(std::move(*end));
  }
}

void child_processes::begin(std::uint32_t child) {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (running_.size() <= child) running_.resize(child + 1);
    if (running_[child].pid != 0 || stopping_) return;
  }
  if (!forks_) {
    if (std::string why = spawn(child, -1, running_[child]); !why.empty()) fail(child, std::move(why));
  } else if (std::find(asked_.begin(), asked_.end(), child) == asked_.end()) {
    asked_.push_back(child);
    if (template_.pid == 0) {
      start_template();
    } else if (asked_.size() == 1) {
      ask_for(socket_, child);
    }
  }
}

void child_processes::fail(std::uint32_t child, std::string why) const {
  child_end failed;
  failed.child = child;
  failed.error = std::move(why);
  on_.ended(failed);
}

void child_processes::start_template() {
  int ends[2] = {-1, -1};
  const std::string why = socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) == 0
                              ? spawn(0, ends[1], template_)
                              : "could not be started: socketpair: " + because(errno);
  close(ends[1]);
  if (why.empty()) {
    socket_ = ends[0];
    if (!asked_.empty()) ask_for(socket_, asked_.front());
    return;
  }
  close(ends[0]);
  for (const std::uint32_t child : std::exchange(asked_, {})) fail(child, why);
}

void child_processes::take_forked() {
  forked_child answer;
  const ssize_t size = recv(socket_, &answer, sizeof answer, MSG_DONTWAIT);
  if (size == 0) close(std::exchange(socket_, -1));  // the template is about to end
  if (size != sizeof answer || asked_.empty() || answer.child != asked_.front()) return;
  has_forked_ = true;
  asked_.pop_front();
  if (!asked_.empty()) ask_for(socket_, asked_.front());
  std::string why = answer.pid != 0 ? follow(answer.pid, running_[answer.child])
                                    : "could not be started: fork: " + because(answer.error);
  if (!why.empty()) fail(answer.child, std::move(why));
}

void child_processes::on_template_end(child_end end) {
  take_forked();
  close(std::exchange(socket_, -1));
  bool stopping = false;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    stopping = stopping_;
  }
  if (std::exchange(has_forked_, false) && !stopping) {
    on_.template_ended(end);
    start_template();
    return;
  }
  // It could not load, which is the end of each child that waits for it. Their next start tries again.
  for (const std::uint32_t child : std::exchange(asked_, {})) {
    end.child = child;
    on_.ended(end);
  }
}

void child_processes::end_template() {
  shutdown(socket_, SHUT_WR);
  pollfd ended{template_.handle, POLLIN, 0};
  if (poll(&ended, 1, has_forked_ ? static_cast<int>(template_patience_.count()) : 0) <= 0) {
    ::kill(template_.pid, SIGKILL);
    (void)poll(&ended, 1, -1);
  }
  if (std::optional<child_end> end = reap(template_)) on_template_end(std::move(*end));
}

std::string child_processes::spawn(std::uint32_t child, int socket, process& into) {
  std::vector<std::string> words = command_;
  if (socket >= 0) words.insert(words.end(), {"--template", std::to_string(socket)});
  std::vector<std::string> environment;
  if (program_.variables) {
    environment = environment_with(program_.variables(memory_, news_, child));
  } else {
    words.insert(words.end(), {"--memory", std::to_string(memory_), "--news", std::to_string(news_), "--child",
                               std::to_string(child)});
  }
  std::vector<int> inherited;
  for (const int file : {memory_, news_, extra_, socket}) {
    if (file != -1) inherited.push_back(file);
  }
  if (const pid_t waiting = on_.starting ? on_.starting(words, inherited) : 0) return follow(waiting, into);

  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  posix_spawn_file_actions_addopen(&files, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
  posix_spawn_file_actions_adddup2(&files, STDERR_FILENO, STDOUT_FILENO);
  // Duplicated onto itself, which clears close-on-exec.
  for (const int file : inherited) posix_spawn_file_actions_adddup2(&files, file, file);
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  // The child gets its own session, so that all processes that it starts can be found. Ctrl-C in a terminal does not
  // reach them. Other signals stay blocked until the child can leave them to its parent (follow_parent).
  sigset_t later;
  sigemptyset(&later);
  for (const int number : {SIGINT, SIGTERM}) sigaddset(&later, number);
  posix_spawnattr_setsigmask(&attributes, &later);
  posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSID);

  pid_t pid = 0;
  const int code =
      posix_spawnp(&pid, (program_.file.empty() ? words[0] : program_.file).c_str(), &files, &attributes,
                   null_terminated(words).data(), environment.empty() ? environ : null_terminated(environment).data());
  posix_spawnattr_destroy(&attributes);
  posix_spawn_file_actions_destroy(&files);
  return code == 0 ? follow(pid, into) : "could not be started: " + words[0] + ": " + because(code);
}

std::string child_processes::follow(pid_t pid, process& into) {
  int handle = -1;
  try {
    handle = os::watch_child(pid);
  } catch (const std::runtime_error& why) {
    ::kill(pid, SIGKILL);
    (void)waitpid(pid, nullptr, 0);
    return std::string("could not be watched: ") + why.what();
  }
  const std::lock_guard<std::mutex> lock(mutex_);
  into = {pid, handle};
  if (stopping_) ::kill(pid, SIGKILL);
  return {};
}

std::optional<child_end> child_processes::reap(process& p) {
  end_session(p.pid);  // first, because its number stays reserved until it is reaped
  const std::lock_guard<std::mutex> lock(mutex_);
  child_end end;
  rusage used{};
  const pid_t reaped = wait4(p.pid, &end.status, WNOHANG, &used);
  if (reaped == 0) return std::nullopt;
  end.pid = p.pid;
  end.peak_bytes = static_cast<std::int64_t>(used.ru_maxrss) * 1024;
  if (reaped < 0) {
    end.error = "ended, and how is not known: the system threw that away, as it does where SIGCHLD is ignored";
  }
  close(p.handle);
  p = {};
  return end;
}

void child_processes::reap_adopted() {
  for (;;) {
    siginfo_t ended{};
    if (waitid(P_ALL, 0, &ended, WEXITED | WNOHANG | WNOWAIT) != 0 || ended.si_pid == 0) return;
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      const auto is_it = [&ended](const process& p) { return p.pid == ended.si_pid; };
      // `watch` will report it.
      if (is_it(template_) || std::any_of(running_.begin(), running_.end(), is_it)) return;
    }
    (void)waitpid(ended.si_pid, nullptr, WNOHANG);
  }
}

}  // namespace leveret::core
