/// A pool of child processes. A handler that crashes, hangs or leaks memory affects only its own job.
///
/// The worker process itself runs no handlers. It writes each message's body to memory that it shares with the children
/// (shared_state.hpp). Their threads take lines from there, and write the outcomes back. A message costs a wake-up on
/// each side, and a job costs none.
///
/// When a child ends, the loop sorts out its running lines:
/// - Lines that had ended keep their outcomes.
/// - If the child was killed because of a cancelled job, that job ends as cancelled.
/// - The *culprit* is charged with a failed attempt. It is the line of the thread that caused the fault, the only
///   running line, or the line that exceeded its time limit.
/// - If the culprit is unknown (SIGKILL, exit), each running line is a suspect. Suspects run again in quarantine: in a
///   separate child, one after another. A suspect that ends this child is the culprit.
/// - All other lines run again, which does not count as an attempt.
#pragma once

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stdexcept>
#include <string>
#include <vector>

#include "base/loop.hpp"
#include "handlers/attempt.hpp"
#include "pools/arena.hpp"
#include "pools/backoff_requests.hpp"
#include "pools/child_processes.hpp"
#include "pools/job_watchdog.hpp"
#include "pools/outcome_stream.hpp"
#include "pools/pool.hpp"
#include "pools/process_work.hpp"
#include "pools/queue_lanes.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

/// A fact that a child reports: it has tasks whose attempts continue without a thread.
inline constexpr const char* kFactDefers = "defers";
/// A fact that a child may report: the broker's URL.
inline constexpr const char* kFactUrl = "url";
/// A fact that a child may report: the queues of its ordered tasks, separated by commas.
inline constexpr const char* kFactOrdered = "ordered";
/// A fact that a child may report: the queues for notices of ended jobs that its apps want, separated by commas.
inline constexpr const char* kFactEnded = "ended";

struct process_settings {
  std::vector<std::string> command;  ///< the command that starts a child (child_processes.hpp)
  child_program program;
  child_processes::hand_over waiting_process;
  std::uint32_t processes = 1;
  std::uint32_t threads = 1;  ///< in each child
  std::uint32_t parked = 0;   ///< attempts in each child that may continue without a thread
  std::string worker;         ///< in records
  std::string default_task;
  retry_policy retries;
  std::int32_t max_crashes = 3;
  std::uint64_t max_jobs_per_child = 0;   ///< replace a child after this many jobs; 0: never
  std::uint64_t max_bytes_per_child = 0;  ///< replace a child with more resident memory; 0: never
  std::uint32_t start_early = 0;          ///< children that start with the first one; they must call `wait_to_load`
  /// How long `start` waits for the other children when the first is ready. Quick ones then share the first jobs.
  std::chrono::milliseconds others_patience{1'000};
  std::function<bool()> stopped;   ///< called while children start: returns whether they are no longer needed
  std::function<void()> on_ready;  ///< called at each tick at which a child is ready; may be null
  std::chrono::milliseconds drain_patience{1'000};  ///< how long the other lines of a killed child may take to finish
  /// If children are replaced and one takes longer than this to finish its lines, an extra child runs meanwhile.
  std::chrono::milliseconds extra_after{5'000};
  bool adopt = false;      ///< as in child_processes
  bool preload = false;    ///< a template forks the children; needs `adopt`
  bool interrupts = true;  ///< false: hard limits and cancellations by force end no running job
  std::chrono::milliseconds tick{100};
};

/// A child ended with exit code 2 before it was ready: its arguments are wrong, and it has printed why.
class child_refused final : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

/// `process_settings::stopped` returned true before the children were ready.
class start_stopped final : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

class process_pool final : public pool {
 public:
  /// Throws std::runtime_error.
  explicit process_pool(process_settings settings);
  ~process_pool() override;

  /// Starts the children and waits until the first is ready, however long that takes. Returns what it reports about
  /// itself. Throws std::runtime_error if a child ends before that; the child has printed the cause. The first child
  /// loads its tasks alone, so that an error is printed only once. Throws start_stopped.
  [[nodiscard]] child_description start(log_sink* log = nullptr);
  /// From now on the pool works on `l`. All arguments must outlive it. `tasks` are those that `start` returned.
  void attach(loop& l, const registry& tasks, log_sink& log, job_control& control);

  [[nodiscard]] std::uint32_t threads() const override {
    return settings_.processes * (settings_.threads + (defers_ ? settings_.parked : 0));
  }
  [[nodiscard]] std::uint32_t handler_threads() const override { return settings_.processes * settings_.threads; }
  [[nodiscard]] std::optional<std::uint32_t> busy_threads() const override;
  /// Whether a thread is idle. On the loop.
  [[nodiscard]] bool has_free_thread() const override;
  std::shared_ptr<work> run(delivery d, work::ended on_ended) override;
  std::shared_ptr<work> run_next(delivery d, work::ended on_ended) override;
  std::shared_ptr<work> reserve(delivery d, work::ended then) override;
  std::shared_ptr<work> run_reserved(delivery d, work::ended on_ended) override;
  void prioritize(const std::string& queue, job_priority priority) override { lanes_.prioritize(queue, priority); }
  [[nodiscard]] std::vector<const times_table*> times() const override;
  [[nodiscard]] child_deaths deaths() const override { return deaths_; }
  [[nodiscard]] bool is_refused_by(std::size_t server) const override {
    for (std::uint32_t child = 0; child < state_.header().processes; ++child) {
      if (state_.child(child).refusing_server == server) return true;
    }
    return false;
  }
  [[nodiscard]] std::atomic<bool>& stopping() override { return state_.header().stopping; }
  void cancel(std::string_view job_id, unix_ms time) override;
  void set_grace_end(unix_ms time) override { state_.header().grace_end.store(time, std::memory_order_release); }
  void set_cancellations_known_at(unix_ms time) override {
    state_.header().cancellations_known_at.store(time, std::memory_order_release);
  }
  [[nodiscard]] bool kill_job(std::string_view job_id) override;
  void find_stack(const std::string& job_id, const stack_reply& then) override { watchdog_.find_stack(job_id, then); }
  void cut_off(const std::function<bool()>& hurried) override;
  /// Kills the children. When it returns, nothing is running.
  [[nodiscard]] bool abandon() override;
  void stop() override;

  /// The children's process ids, without the one in quarantine. For tests and people. Any thread.
  [[nodiscard]] std::vector<pid_t> pids() const;

 private:
  friend class process_work;
  friend class job_watchdog;
  friend class backoff_requests;
  using clock = loop::clock;

  // Lines that wait for a place in shared memory.
  struct waiting_lines {
    std::shared_ptr<process_work> owner;
    std::vector<std::uint32_t> which;  // empty: all
  };
  struct placed_block {
    std::shared_ptr<process_work> owner;  // null: abandoned
    std::uint64_t offset = 0;
    std::uint64_t bytes = 0;
    block_view view;
    body data;  // what children read, if it was not copied to the block
  };
  struct leaving_block {
    block_key key = 0;
    std::uint64_t offset = 0;
    std::uint64_t bytes = 0;
    body data;
  };
  struct process_status {
    bool running = false;
    std::uint32_t failures = 0;  // failed starts in a row
    clock::time_point started{};
    clock::time_point last_open{};      // the last tick at which it was not leaving
    std::chrono::seconds next_note{5};  // after `started`: when the log says that it still loads
  };

  // ---- used on the loop ----
  void look();
  void drain();
  void tick();
  /// Makes threads go on to the next queue after their current line, again and again until then.
  void end_turns(clock::time_point until);
  std::shared_ptr<work> run_in(std::uint32_t lane, delivery d, work::ended on_ended, bool reserves = false);
  /// Places waiting lines as far as there is room.
  void place();
  [[nodiscard]] bool is_quarantine_used() const;
  bool place_one(std::uint32_t lane, const waiting_lines& lines);
  void end_block(block_key key);
  void free_block(const leaving_block& block);
  [[nodiscard]] bool looked_at(block_key key) const noexcept;
  void ring(std::uint32_t lane, int sleepers) noexcept;
  void check_complete(block_key key, block_view view);

  void on_child_end(const child_end& end);
  [[nodiscard]] bool is_taking_elsewhere(std::uint32_t child) const noexcept;
  [[nodiscard]] std::vector<packed_line> running_of(std::uint32_t child, bool only_begun_parked = false) const;
  void sort_out(const child_end& end, const std::map<block_key, std::uint32_t>& taken);
  /// Returns false if `backoffs_` ends the line later.
  [[nodiscard]] bool charge(const placed_block& block, std::uint32_t line, const child_end& end,
                            const killed_line* killed);
  void end_terminated(const placed_block& block, std::uint32_t line, const child_end& end, const killed_line& killed);
  /// Measures an attempt whose process has ended. Returns when it began, or 0 if that is unknown.
  unix_ms add_time(const child_end& end, packed_line line, std::string_view task);
  void count_death(std::uint32_t child, const std::vector<packed_line>& culprits);
  void respawn(std::uint32_t child);
  void start_child(std::uint32_t child);
  void let_load() noexcept;
  /// Logs the children that have been loading for long.
  void note_loading();
  void check_recycling();
  /// Starts or retires the extra child.
  void check_extra();
  [[nodiscard]] std::uint32_t quarantine() const noexcept { return settings_.processes; }
  [[nodiscard]] std::uint32_t extra() const noexcept { return settings_.processes + 1; }

  const process_settings settings_;
  const shared_bodies bodies_;
  shared_state state_;
  arena arena_;
  std::vector<outcome_reader> readers_;

  loop* loop_ = nullptr;
  const registry* tasks_ = nullptr;
  log_sink* log_ = nullptr;
  job_control* control_ = nullptr;
  run_settings charging_;  // for the line_returner
  line_returner returner_;
  std::map<block_key, placed_block> placed_;
  std::map<std::uint32_t, std::deque<waiting_lines>> waiting_;  // by lane; none is empty
  queue_lanes lanes_{state_.header()};
  std::vector<leaving_block> leaving_;
  std::vector<process_status> statuses_;
  job_watchdog watchdog_{*this};
  backoff_requests backoffs_{*this};
  const own_times times_ = make_times();  // for attempts that ended with their process
  shared_times killed_times_{*times_};
  child_deaths deaths_;
  clock::time_point quarantine_used_{};
  loop::timer_id timer_ = 0;
  loop::timer_id turn_timer_ = 0;
  std::atomic<bool> closing_{false};
  bool defers_ = false;
  bool needs_extra_ = false;

  // ---- shared with the thread that watches the children ----
  std::mutex news_mutex_;  // keeps the loop attached while that thread works in its place; taken before mutex_
  std::mutex mutex_;       // a leaf
  std::condition_variable changed_;
  bool attached_ = false;
  std::vector<child_end> early_ends_;
  std::uint32_t alive_ = 0;

  std::unique_ptr<child_processes> processes_;  // last, because its events use everything above
};

}  // namespace leveret::core
