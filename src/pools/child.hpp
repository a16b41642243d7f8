/// A child process of a process pool. It runs handlers for the worker process that started it.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "base/loop.hpp"
#include "handlers/attempt.hpp"
#include "message/priority_order.hpp"
#include "pools/crash_handler.hpp"
#include "pools/outcome_stream.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

/// Makes the kernel kill this process when its parent ends (PR_SET_PDEATHSIG). Leaves SIGINT and SIGTERM, which a
/// service manager sends to all processes of a service, to the parent; programs that this process starts get them as
/// usual. `memory` is the pool's memory. Throws std::runtime_error if the parent has already ended.
void follow_parent(int memory);

/// Waits until the first child has loaded its tasks, unless `index` is that child. Returns false if the pool has been
/// closed, because it could not. Throws std::runtime_error.
[[nodiscard]] bool wait_to_load(int memory, std::uint32_t index);

/// Whether this process is a child whose grace period has ended (pool::cut_off). It reports no more outcomes.
[[nodiscard]] bool is_cut_off() noexcept;

/// Runs until the worker process tells it to stop.
class pool_child {
 public:
  /// Joins the pool. `memory` and `news` are descriptors that the process was started with. `tasks` and `log` must
  /// outlive this object. `end_copy` ends the process. It is called if a handler has forked and returns in the copy,
  /// because the copy must not report an outcome, and if the child is cut off and cannot interrupt its handlers. Throws
  /// std::runtime_error.
  pool_child(int memory, int news, std::uint32_t index, const registry& tasks, log_sink& log,
             std::function<void()> end_copy);
  ~pool_child();
  pool_child(const pool_child&) = delete;
  pool_child& operator=(const pool_child&) = delete;

  /// Reports a fact about this child to the worker process. Call it before `start`.
  void tell(std::string_view name, std::string_view value);
  /// Returns `shared_backoff::delay_ms`, or nullopt if that takes longer than `kBackoffPatience`.
  using backoff_finder = std::function<std::optional<std::int64_t>(const std::string& task, std::uint32_t failures)>;
  /// For tasks with `backoff_function` in their signature. Call it before `start`.
  void find_backoffs_by(backoff_finder finder);
  /// Reports the tasks to the worker process, and starts the threads, unless the calling thread is the only one that is
  /// needed.
  void start();
  /// Runs jobs on this thread if it is the only one, until the pool is closed or this child is retired. Calls
  /// `on_signal` if a signal handler has run between two jobs.
  void serve_here(const std::function<void()>& on_signal);
  /// Waits until the pool is closed or this child is retired, and no job runs here any more, for at most
  /// `milliseconds`. Returns whether it may end now.
  [[nodiscard]] bool wait_ended(std::uint32_t milliseconds);
  /// The number of threads that run jobs.
  [[nodiscard]] std::uint32_t count_threads() const noexcept;
  /// How many attempts may continue without a thread.
  [[nodiscard]] std::uint32_t parked() const noexcept { return state_.header().parked; }

 private:
  class line_sink;
  class jobs_of_child;
  class parked_sink;

  void serve(std::uint32_t thread, const std::function<void()>& on_signal = {});
  /// Passes on requests to interrupt handlers.
  void watch_interrupts();
  void answer_backoff(std::uint64_t question);
  /// What a thread keeps between blocks.
  struct thread_state {
    std::uint32_t writer;
    attempt_runner& runner;
    priority_order order = {};
    bool woken = false;  ///< it was woken, and has not woken another thread since
  };
  /// Runs lines of the lane's first block that has any left. Returns false if there is none, or this child is retired.
  bool run_lane(std::uint32_t number, thread_state& thread);
  /// Runs lines of the next queue that has any.
  bool run_queues(thread_state& thread);
  void wake_next(block_view block, bool& woken) noexcept;
  [[nodiscard]] bool has_blocks(std::uint32_t lane) const noexcept;
  /// Whether a thread must choose again after each line, because there are priorities and other queues have blocks.
  [[nodiscard]] bool chooses_again(std::uint32_t lane) const noexcept;
  /// Returns false if some of its lines may not have started.
  bool run_block(std::uint32_t writer, attempt_runner& runner, block_view block, block_key key);
  /// For a block that reserves a thread: waits until the worker process releases it.
  void hold_thread(thread_state& thread, block_view block, block_key key);
  [[nodiscard]] bool retired() const noexcept;
  /// Counts a line that was taken, and retires this child if it is its last.
  void count_line() noexcept;
  void check_complete(block_view block) const noexcept;
  /// Whether outcomes are dropped. Does not return in a copy.
  [[nodiscard]] bool is_silent() const;
  void cut_off(const std::vector<handler_context*>& contexts);
  void leave() noexcept;
  shared_parked* park(packed_line line, std::int64_t limit);
  void unpark(shared_parked& slot);

  shared_state state_;
  const char* bodies_ = nullptr;  // the memory for large bodies
  const int news_;
  const std::uint32_t index_;
  const crash_handler crashes_{state_, index_};
  const std::uint32_t lane_;
  const std::function<void()> end_copy_;
  const std::uint64_t max_jobs_ = state_.header().max_jobs_per_child;
  std::atomic<std::uint64_t> taken_{0};   // lines; counted only with `max_jobs_`
  std::atomic<std::uint64_t> taking_{0};  // the same, and those that threads are about to take
  run_settings settings_;
  backoff_finder find_backoff_;
  std::unique_ptr<loop> clock_;
  std::unique_ptr<jobs_of_child> jobs_;
  std::unique_ptr<shared_times> parked_times_;

  std::mutex parked_mutex_;  // guards the writer for parked attempts (ring, bitmaps, `at`) and their slots
  outcome_writer parked_out_;
  std::vector<std::uint32_t> parked_free_;
  std::uint32_t parked_running_ = 0;  // an attempt whose outcome is dropped keeps its slot, but does not count here
  std::condition_variable parked_ended_;

  std::mutex ended_mutex_;  // guards `running_threads_`
  std::condition_variable ended_;
  std::uint32_t running_threads_ = 0;
  std::vector<std::thread> threads_;
  std::atomic<bool> over_{false};
  std::thread interrupts_;
};

}  // namespace leveret::core
