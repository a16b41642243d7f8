/// Starts, watches and ends child processes. Knows nothing about jobs.
///
/// Each child is the leader of its own session. When it ends in any way, all processes of the session are killed. A
/// program that should live on must start a session of its own (setsid, or `start_new_session=True` in Python).
///
/// A single thread starts and watches all children as long as the object exists, because Linux ends a child together
/// with the thread that started it (`os::signal_when_orphaned`), not with its process.
///
/// With a template (template_process.hpp), only that is started, and it forks the children.
#pragma once

#include <sys/types.h>

#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

namespace leveret::core {

/// How a process has ended.
struct child_end {
  std::uint32_t child = 0;
  pid_t pid = 0;
  int status = 0;               ///< as returned by waitpid
  std::int64_t peak_bytes = 0;  ///< its highest resident memory
  std::string error;            ///< why it could not be started
  std::string stack;            ///< where it has crashed, once that is known (crash_report.hpp)
};
/// "was killed by SIGSEGV", "ended with exit code 3".
[[nodiscard]] std::string describe(const child_end& end);
/// Whole MiB, for people.
[[nodiscard]] std::string megabytes(std::int64_t bytes);

/// For a program that reads its command line itself, so that no words can be added.
struct child_program {
  std::string file;  ///< what is executed; empty: the first word of the command
  /// Returns `NAME=VALUE` for the environment, in place of the added words.
  std::function<std::vector<std::string>(int memory, int news, std::uint32_t child)> variables;
};

class child_processes {
 public:
  /// Gives the words and descriptors of the program to a child of this process that already runs, and that becomes the
  /// program. Returns its process id, or 0 if there is none.
  using hand_over = std::function<pid_t(const std::vector<std::string>& words, const std::vector<int>& files)>;

  struct events {
    std::function<void()> news;                   ///< the descriptor `news` was written to
    std::function<void(const child_end&)> ended;  ///< called once for each start
    /// A template that had forked children has ended, and another is started. Set it to use a template. That needs
    /// `adopt`. The template is started as child 0, with `--template FD` in front of the other added words.
    std::function<void(const child_end&)> template_ended;
    hand_over starting;  ///< called before the program is started; may be null
  };

  /// `command`: a program and its arguments, to which `--memory FD --news FD --child N` are added. The program inherits
  /// both descriptors and `extra` (-1: none). It has no standard input. Its standard output goes to standard error, so
  /// that handlers do not write into the worker's own output. Events are called on the watching thread. `adopt`: this
  /// process becomes the parent of orphans below it, as process 1 of a container always is, and reaps any child that
  /// has ended. Only for programs that start no other processes. Throws std::runtime_error.
  child_processes(std::vector<std::string> command, int memory, int extra, events on, bool adopt,
                  child_program program);
  /// Kills all running children.
  ~child_processes();
  child_processes(const child_processes&) = delete;
  child_processes& operator=(const child_processes&) = delete;

  /// Any thread. Returns immediately. Does nothing if the child is running.
  void start(std::uint32_t child);
  /// Any thread. Does nothing if the child is not running.
  void kill(std::uint32_t child, int signal);
  /// Calls `then` on the watching thread if programs are running that the child's jobs started, and that end with it.
  /// Returns immediately, because the search goes through all processes. Requests that wait for one child count as one.
  void if_has_programs(std::uint32_t child, std::function<void()> then);
  /// The child's process id; 0 if it has none. Any thread.
  [[nodiscard]] pid_t pid(std::uint32_t child) const;
  /// The same, but the template's while the child waits for it.
  [[nodiscard]] pid_t loading_pid(std::uint32_t child) const;
  /// Kills all children and waits until they have ended. `ended` is still called. Do not call it from an event.
  /// Afterwards no child can be started. A template that has loaded gets `patience` to exit by itself.
  void stop(std::chrono::milliseconds patience = {});
  /// The event to which children write.
  [[nodiscard]] int news() const noexcept { return news_; }

 private:
  struct process {
    pid_t pid = 0;
    int handle = -1;  // from `os::watch_child`
  };

  void watch();
  void search_programs();
  void begin(std::uint32_t child);
  /// Starts the program: as the template if there is a `socket`. Returns why it could not, or an empty text.
  [[nodiscard]] std::string spawn(std::uint32_t child, int socket, process& into);
  [[nodiscard]] std::string follow(pid_t pid, process& into);
  void fail(std::uint32_t child, std::string why) const;
  /// Returns nullopt if it has not ended.
  [[nodiscard]] std::optional<child_end> reap(process& p);
  void start_template();
  void take_forked();
  void on_template_end(child_end end);
  void end_template();
  void reap_adopted();
  void wake() const noexcept;

  const std::vector<std::string> command_;
  const child_program program_;
  const int memory_;
  const int extra_;
  const events on_;
  const bool adopt_;
  int news_ = -1;
  int wake_ = -1;

  // Only the watching thread uses these.
  bool forks_ = false;               // there is to be a template
  int socket_ = -1;                  // to the template
  bool has_forked_ = false;          // this template has
  std::deque<std::uint32_t> asked_;  // the children that wait for it; it has been asked for the first

  mutable std::mutex mutex_;  // guards everything below; a leaf, never locked while an event is called
  std::deque<std::uint32_t> to_start_;
  std::map<std::pair<std::uint32_t, pid_t>, std::function<void()>> to_search_;  // by child and its process
  std::vector<process> running_;                                                // by child
  process template_;
  bool stopping_ = false;
  std::chrono::milliseconds template_patience_{};

  std::thread thread_;
};

}  // namespace leveret::core
