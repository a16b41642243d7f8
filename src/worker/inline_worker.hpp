/// A worker that runs on its caller's thread, when it is called, in virtual time. Tests of users' programs use it. The
/// same calls always lead to the same order of jobs.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "handlers/call_frame.hpp"
#include "handlers/registry.hpp"
#include "message/message.hpp"
#include "settling/settling.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

struct inline_worker_options {
  std::string url;                            ///< memory://name, because only there can a test move the time
  std::vector<std::string> queues;            ///< empty: those of the registered tasks
  std::vector<std::string> ordered_by_tasks;  ///< as for a worker
  std::string default_task;
  std::vector<std::string> ended_queues;  ///< also consumed: notices of ended jobs
  std::uint64_t seed = 1;                 ///< for the random part of retry delays
  std::optional<unix_ms> now;             ///< the time at its start; nullopt: the system's time
  bool nests = false;                     ///< handlers call `run_until_idle` for the jobs that they send; no limits
  transport_limits lim = {};
};

/// What became of jobs that did not succeed.
struct settled_jobs {
  std::vector<message> again;  ///< retries, without jobs of unknown tasks
  std::vector<dead_job> dead;
};

/// Create and destroy it on one thread. In between, several threads may run jobs at the same time. Only one may exist
/// in a process, because it stops the wall clock, so that jobs from other threads follow the virtual time too.
class inline_worker {
 public:
  /// Opens the broker and subscribes. `tasks` and `log` must outlive it. Throws as worker and its `start` do.
  inline_worker(inline_worker_options options, const registry& tasks, log_sink& log);
  ~inline_worker();
  inline_worker(const inline_worker&) = delete;
  inline_worker& operator=(const inline_worker&) = delete;

  /// Runs all ready jobs and those that they send, until there is nothing left to do at this time. `counts` has the
  /// outcomes. It also waits for jobs that run on other threads or without a thread. It neither runs nor waits for the
  /// first `older` messages, so a handler, or a thread that a handler waits for, may call it with `received()`.
  void run_until_idle(std::uint64_t older = 0);
  /// Lets time pass. Everything that becomes due runs at its own time, as by `run_until_idle`.
  void advance(std::chrono::milliseconds time, std::uint64_t older = 0);
  /// How many messages it has received.
  [[nodiscard]] std::uint64_t received() const;
  /// The jobs since the last call. Empty without `nests`.
  [[nodiscard]] settled_jobs take_settled();

  [[nodiscard]] tally counts() const;
  [[nodiscard]] unix_ms wall() const;

 private:
  struct state;
  std::unique_ptr<state> state_;
};

}  // namespace leveret::core
