/// A running worker: a transport, a loop with its own thread, and a pool of threads. Any program can contain one.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "handlers/call_frame.hpp"
#include "handlers/registry.hpp"
#include "pools/processes.hpp"
#include "settling/settling.hpp"
#include "transports/transport.hpp"
#include "worker/reporting/worker_report.hpp"

namespace leveret::core {

/// A fact that a child process may tell: `worker_options::start_once`, with commas between the queues.
inline constexpr const char* kFactStartOnce = "start_once";
/// Another one: `transport_limits::keep_finished`, in seconds.
inline constexpr const char* kFactKeepFinished = "keep_finished";
/// Another one: `worker_options::application`.
inline constexpr const char* kFactApplication = "application";

struct worker_options {
  std::string url;
  std::string application;  ///< whose former queues it reads (former_queues.hpp); empty: it neither notes nor reads any
  std::vector<std::string> queues;  ///< empty: those of the registered tasks
  /// Queues whose ordered queues (ordered.hpp) are consumed too.
  std::vector<std::string> ordered;
  /// The queues of ordered tasks. The same as `ordered`, if they are consumed.
  std::vector<std::string> ordered_by_tasks;
  /// Queues that are always consumed, whatever `queues` contains, and whose jobs start first.
  std::vector<std::string> first_queues;
  /// The queues of tasks whose jobs no fault may start twice. RabbitMQ sends few of their messages in advance.
  std::vector<std::string> start_once;
  std::uint32_t threads = 0;  ///< 0: one for each core that the process can use
  bool burst = false;
  std::string default_task;
  retry_policy retries;
  std::int32_t max_crashes = 3;
  transport_limits lim;
  /// Memory for messages in bytes (see kMemoryPerByte); 0: lim.prefetch_bytes for each queue.
  std::uint64_t max_memory = 0;
  std::string name;                                       ///< in records; empty: host:pid
  std::chrono::milliseconds report_every = kReportEvery;  ///< how often it reports; 0: never
  /// Called once, on the worker's loop, when a burst has emptied its queues. Must not block.
  std::function<void()> on_finished;
  /// Called from time to time by `start`. If it returns true, `start` returns early, and the caller must call `stop`.
  std::function<bool()> stopped;
  /// As in `run_settings`, if threads of this process run the handlers. They cannot enforce the limit.
  std::function<void(const registered_task&)> on_hard_limit;
  /// Owned by the worker, and never freed if its threads outlast the grace period: the tasks, the log.
  std::vector<std::shared_ptr<const void>> used_by_handlers;
};

/// A message needs several times its size: as it was received, where processes read it, and in what is published.
inline constexpr std::uint64_t kMemoryPerByte = 8;
inline constexpr std::uint64_t kLeastMemory = 16u << 20;

struct worker_summary {
  tally counts;
  double seconds = 0;  ///< from the first delivery to the last settlement
  bool grace_exceeded = false;
  bool was_locked_out = false;  ///< the grace period ended early, because its password is refused and no job ran
};

/// The queues that a worker consumes by default: those of its tasks, sorted.
[[nodiscard]] std::vector<std::string> queues_of(const registry& tasks);
/// All queues to which a worker with these options subscribes.
[[nodiscard]] std::vector<std::string> subscribed_queues(const worker_options& options);
/// Throws std::invalid_argument for an invalid queue name, an unknown default task, or no queue.
void check_worker_options(const worker_options& options, const registry& tasks);
[[nodiscard]] std::string default_worker_name();

class worker {
 public:
  /// `tasks` and `log` must outlive the worker. `processes`: the started processes that run the handlers; null: threads
  /// of this process do. Throws std::invalid_argument for invalid options.
  worker(worker_options options, const registry& tasks, log_sink& log,
         std::unique_ptr<process_pool> processes = nullptr);
  /// As stop without a grace period.
  ~worker();
  worker(const worker&) = delete;
  worker& operator=(const worker&) = delete;

  /// Opens the transport, declares the queues, and subscribes. Blocks until it consumes. Throws as open_transport does.
  void start();
  /// Whether a burst has emptied its queues. Any thread.
  [[nodiscard]] bool finished() const;
  /// Waits until the burst has finished or until `deadline`. Returns whether it has finished.
  bool wait_finished(std::chrono::steady_clock::time_point deadline);
  /// Stops receiving, lets running jobs finish within `grace`, returns the others to the queue, and closes. Blocks.
  /// Idempotent. After the grace period, running jobs return to the queue too. Processes clean up and are killed, but
  /// threads continue: then the program must end soon, and the tasks, their state and the log must exist until it does.
  worker_summary stop(std::chrono::milliseconds grace);
  /// Ends the grace period of a running stop. Any thread.
  void hurry();

  /// Whether the loop answers within `patience`, and whether the worker consumes. Any thread. Blocks.
  struct liveness {
    bool live = false;
    bool ready = false;
    std::string detail;          ///< for people: what is wrong, or empty
    bool is_locked_out = false;  ///< its password is refused, and no job runs
  };
  [[nodiscard]] liveness look(std::chrono::milliseconds patience) const;

  /// Whether there is a fact whose name starts with `prefix`, as far as this worker has read them. Any thread but the
  /// loop's.
  [[nodiscard]] bool has_fact(const std::string& prefix) const;

  /// Its measurements as JSON (measures.hpp). Nullopt unless it runs. Any thread but a loop's. Blocks for at most a
  /// second.
  [[nodiscard]] std::optional<std::string> read_measures() const;
  /// The same for the newest running worker in this process.
  [[nodiscard]] static std::optional<std::string> newest_measures();
  /// The URL of that worker, with its password. Empty if none runs. Any thread.
  [[nodiscard]] static std::string newest_url();

  [[nodiscard]] worker_summary summary() const;
  [[nodiscard]] std::string where() const;
  [[nodiscard]] const worker_options& options() const;
  [[nodiscard]] health how_it_is() const;

 private:
  struct state;
  std::shared_ptr<state> state_;  // shared with threads that continue after the grace period
};

}  // namespace leveret::core
