/// The interface between the worker's loop and the threads or processes that run handlers. A pool starts the lines of a
/// queue in the order of its deliveries. Queues take turns, so that none waits for the slow jobs of another.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/refusing_server.hpp"
#include "message/queue_names.hpp"
#include "pools/work.hpp"

namespace leveret::core {

/// Processes that have crashed or were killed while jobs ran in them, since the pool started.
struct child_deaths {
  std::uint64_t crash = 0;
  std::uint64_t memory = 0;      ///< because of a memory limit
  std::uint64_t time_limit = 0;  ///< because of a time limit, or for a cancelled job
};

/// Gets the answer of `handler_context::stack_of`.
using stack_reply = std::function<void(const std::optional<std::string>&)>;

class pool {
 public:
  pool() = default;
  pool(const pool&) = delete;
  pool& operator=(const pool&) = delete;
  virtual ~pool() = default;

  /// How many lines can run at the same time.
  [[nodiscard]] virtual std::uint32_t threads() const = 0;
  /// How many threads run handlers. Waiting coroutines need none.
  [[nodiscard]] virtual std::uint32_t handler_threads() const { return threads(); }
  /// How many of them are running a handler, if the pool knows. On the loop.
  [[nodiscard]] virtual std::optional<std::uint32_t> busy_threads() const { return std::nullopt; }
  /// Whether a thread is idle. On the loop.
  [[nodiscard]] virtual bool has_free_thread() const { return true; }
  /// Starts the delivery's lines after those of earlier deliveries of its queue. Posts `on_ended` to the loop when all
  /// have ended. On the loop. Does not block.
  virtual std::shared_ptr<work> run(delivery d, work::ended on_ended) = 0;
  /// As `run`, but before most lines that have not started, because the delivery continues something that is already
  /// running.
  virtual std::shared_ptr<work> run_next(delivery d, work::ended on_ended) {
    return run(std::move(d), std::move(on_ended));
  }
  /// As `run`, for a delivery with one line that is not a job. The thread that takes it waits until
  /// `work::release_thread`, if the pool has threads. `then` is posted when the thread waits, and when the work ends.
  virtual std::shared_ptr<work> reserve(delivery d, work::ended then) { return run(std::move(d), std::move(then)); }
  /// As `run`, but before all lines that have not started. Call it just before the reserved thread is released.
  virtual std::shared_ptr<work> run_reserved(delivery d, work::ended on_ended) {
    return run_next(std::move(d), std::move(on_ended));
  }
  /// Jobs of this queue start before or after the jobs of other queues, except for one in ten. Call it before `run`
  /// gets any of them. On the loop.
  virtual void prioritize(const std::string&, job_priority) {}
  /// The job was cancelled at this time, and should end so. On the loop.
  virtual void cancel(std::string_view, unix_ms) {}
  /// The worker knew all cancellations at this time (job_control::cancellations_known_at). On the loop.
  virtual void set_cancellations_known_at(unix_ms) {}
  /// See job_control::grace_end. On the loop.
  virtual void set_grace_end(unix_ms) {}
  /// Kills the process of a running job, which ends it as cancelled. Does nothing if it is not running. Returns false
  /// if the pool cannot do that. On the loop.
  [[nodiscard]] virtual bool kill_job(std::string_view) { return false; }
  /// Finds out where the handler of a job is. `then` is called on the loop, unless the handler's process ends first. On
  /// the loop. Does not block.
  virtual void find_stack(const std::string& /*job_id*/, const stack_reply& then) { then(std::string()); }
  /// The measurements of its threads. On the loop.
  [[nodiscard]] virtual std::vector<const times_table*> times() const { return {}; }
  /// On the loop.
  [[nodiscard]] virtual child_deaths deaths() const { return {}; }
  /// Whether the server with this key refuses the password of a process that runs handlers. Any thread.
  [[nodiscard]] virtual bool is_refused_by(std::size_t server) const { return refusing_server == server; }
  /// The flag with which handlers see that the worker is stopping.
  [[nodiscard]] virtual std::atomic<bool>& stopping() = 0;
  /// Interrupts the running handlers, and gives them a moment to clean up, unless `hurried` returns true. Their lines
  /// count as running until they are abandoned, whatever the handlers do. Blocks. Not on the loop.
  virtual void cut_off(const std::function<bool()>& /*hurried*/) {}
  /// Ends the running lines by force, after all works were abandoned. Returns true if nothing is running any more, and
  /// false if the pool cannot end them. Not on the loop.
  [[nodiscard]] virtual bool abandon() = 0;
  /// Takes no more work, and waits for the running lines. Not on the loop.
  virtual void stop() = 0;
};

}  // namespace leveret::core
