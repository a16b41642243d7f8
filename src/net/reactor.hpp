/// The I/O thread for connections to a server: one poll() over its few sockets, an event for posts from other
/// threads, and timers. Connections and everything that uses them (on RabbitMQ the publisher, consumers and operations)
/// run on this one thread, so none of them needs a lock. Other threads enter only through `post`, or take the
/// thread's place while it sleeps (`lend_thread`).
#pragma once

#include <poll.h>

#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <mutex>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/small_function.hpp"

namespace leveret::core::net {

/// A file descriptor that the reactor watches.
class pollable {
 public:
  pollable() = default;
  pollable(const pollable&) = delete;
  pollable& operator=(const pollable&) = delete;
  virtual ~pollable() = default;

  /// Called before each wait. Writes what can be written, and returns the descriptor (-1: none at the moment) and the
  /// poll events to wait for.
  [[nodiscard]] virtual std::pair<int, short> prepare() = 0;
  virtual void ready(short events) = 0;
};

class reactor {
 public:
  using clock = std::chrono::steady_clock;
  using task = small_function<void()>;
  using timer_id = std::uint64_t;

  /// Throws std::system_error if the system has no descriptor or thread left.
  reactor();
  ~reactor();
  reactor(const reactor&) = delete;
  reactor& operator=(const reactor&) = delete;

  void start(const std::string& name);
  /// Any thread. After `stop`, the task is dropped.
  void post(task t);
  /// Calls `hand_over`. If that posts while the I/O thread sleeps, the calling thread runs the posts and writes their
  /// output itself, and the I/O thread sleeps on until the answer comes. The caller must not hold a lock. Not with TLS,
  /// whose writes may raise SIGPIPE in the caller's thread.
  void lend_thread(const std::function<void()>& hand_over);
  /// Ends the thread after the current round. Earlier posts still run. Any thread but its own.
  void stop();

  // ---- the I/O thread only ----
  timer_id at(clock::time_point when, task t);
  timer_id after(clock::duration delay, task t) { return at(clock::now() + delay, std::move(t)); }
  void cancel(timer_id id);
  /// Runs `t` after everything else in this round: sockets, posts and timers.
  void at_round_end(task t) { round_end_.push_back(std::move(t)); }
  void add(pollable* p) { pollables_.push_back(p); }
  void remove(pollable* p);
  /// Interrupt moderation: after this round has written its output, the thread pauses for `time`, or until the next
  /// timer, so that the next round handles more input together. `stop` waits for the pause too. Use it when more input
  /// is certain to come, because each round wakes several threads no matter how much it handles. It has no effect if
  /// the round leaves work to its end.
  void moderate(clock::duration time) { moderated_ = time; }
  /// Called at the end of every round.
  void set_round_hook(task t) { round_hook_ = std::move(t); }

 private:
  void run();
  void run_posted();
  void run_timers();
  void run_round_end();
  bool look_away();
  void wake() const;
  void prepare(std::vector<pollfd>& descriptors, std::vector<pollable*>& owners);
  [[nodiscard]] bool run_in_place();

  int event_ = -1;
  std::mutex mutex_;  // guards the next three; a leaf, never held while a task runs
  std::vector<task> posted_;
  bool stopping_ = false;
  bool looks_away_ = false;  // the thread pauses, and need not be woken because it continues by itself

  /// Guards everything below. The thread holds it except in poll(), and only the thread ever waits for it.
  std::mutex round_mutex_;
  std::vector<pollfd> descriptors_;  // of that poll()
  std::vector<pollable*> owners_;
  bool polls_ = false;  // the thread is in poll(), and its descriptors are still the right ones
  clock::time_point polls_until_{};

  clock::duration moderated_{};
  std::map<std::pair<clock::time_point, timer_id>, task> timers_;
  std::map<timer_id, clock::time_point> timer_times_;
  timer_id last_timer_ = 0;
  std::vector<task> round_end_;
  std::vector<pollable*> pollables_;
  task round_hook_;
  std::thread thread_;
};

}  // namespace leveret::core::net
