/// A delivery whose lines run on threads of this process.
///
/// Threads take lines one by one from an atomic cursor. So lines start in order, and none waits behind a slow one while
/// a thread is idle. To stop starting lines, the cursor is moved to the end. Each thread writes the outcomes of its
/// lines to its own slot. The loop collects results while lines still run, and all the rest when the last line has
/// ended: the thread (or loop) that brings `unfinished_` to zero posts `on_ended`.
#pragma once

#include <atomic>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string_view>
#include <vector>

#include "base/loop.hpp"
#include "pools/short_lock.hpp"
#include "pools/work.hpp"

namespace leveret::core {

class thread_work final : public work, public std::enable_shared_from_this<thread_work> {
 public:
  /// `threads`: the most threads that take lines. A work with a single line has one slot for all of them, so only one
  /// thread may use it. `on_ended` is posted to `l`.
  thread_work(delivery d, std::uint32_t threads, loop& l, ended on_ended);

  // ---- pool threads ----

  /// Takes the next line to start (the first is 0). Returns false if there is none. `thread` must be below `threads`.
  bool take(std::uint32_t thread, std::uint32_t& line) noexcept;
  /// The thread takes no more lines of this work for now. Call it after `take` has returned false. It may end the work.
  void leave(std::uint32_t thread);

  /// Whether its only line reserves a thread (pool::reserve). Then call `hold` instead of running the line.
  [[nodiscard]] bool reserves() const noexcept { return released_.valid(); }
  /// Takes the line, and waits until `release_thread`.
  void hold(std::uint32_t thread);

  /// The thread's next lines belong to this task.
  void of_task(std::uint32_t thread, task_key task) noexcept;
  /// The line from `take` has ended. Returns false if it was abandoned in the meantime; then its outcome is dropped.
  bool succeeded(std::uint32_t thread) noexcept;
  bool succeeded(std::uint32_t thread, std::string_view result_id, std::uint32_t result_line, std::string_view json,
                 unix_ms started = 0);
  bool failed(std::uint32_t thread, failed_line failure, std::string_view result_id, std::uint32_t result_line,
              std::string_view dead_reason, std::uint32_t attempts);

  // ---- lines that continue without a thread (pending attempts) ----

  /// The thread's current line continues without it, so that it can take another one. Returns the line's index.
  std::uint32_t park(std::uint32_t thread);
  void parked_begun() noexcept { parked_.has_begun = true; }
  /// A parked line has ended, as with the functions above. Any thread. It may end the work.
  bool parked_succeeded(std::uint32_t line, const std::string_view* result_id, std::uint32_t result_line,
                        std::string_view json, unix_ms started = 0);
  bool parked_failed(std::uint32_t line, failed_line failure, std::string_view result_id, std::uint32_t result_line,
                     std::string_view dead_reason, std::uint32_t attempts);

  // ---- the loop ----

  /// Makes it reserve a thread. Call it before any thread has the work.
  void reserve_thread() { released_ = release_.emplace().get_future(); }
  void release_thread() override;
  [[nodiscard]] bool started() const noexcept override { return cursor_.load(std::memory_order_relaxed) > 0; }
  /// Any thread.
  [[nodiscard]] bool has_unstarted() const noexcept override {
    return cursor_.load(std::memory_order_relaxed) < lines();
  }
  void stop_starting() override;
  void abandon_running() override;
  [[nodiscard]] std::vector<result_chunk> take_results() override;
  [[nodiscard]] std::vector<failed_line> take_failures() override;
  [[nodiscard]] std::vector<std::uint32_t> unended() const override;
  [[nodiscard]] ended_lines take_ended() override;
  [[nodiscard]] task_key ran_task() const noexcept override;
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t most) const override;
  [[nodiscard]] bool is_in_handler(bool defers) const override;
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override;

 private:
  // Data that threads write often must not share a cache line. It is separated by padding instead of alignment, because
  // an aligned allocation for each message costs more than running a short job.
  using cache_line = char[64];

  // Values in place of a slot's running line.
  static constexpr std::uint32_t kIdle = UINT32_MAX;
  static constexpr std::uint32_t kTaking = UINT32_MAX - 1;  // between two lines, for a few instructions

  // Each thread has one. The thread or loop that changes `running` from a line to kIdle owns the line's outcome: the
  // thread when the line ends, or the loop when it abandons the line. The lock guards the vectors. A thread with an
  // outcome to record holds the lock from the end of the line until the outcome is recorded, so that the loop never
  // sees an ended line without its outcome. The loop changes `running` only under the lock, so that a thread with the
  // lock needs no second atomic instruction.
  struct slot {
    std::atomic<std::uint32_t> running{kIdle};
    std::atomic<std::uint64_t> succeeded{0};  // written only by the thread, like the next one
    std::atomic<task_key> task{kNoTask};      // of all its lines
    std::uint32_t ended = 0;                  // lines whose outcomes the thread owned, and that are not subtracted yet
    short_lock lock;
    result_collector results{{}, {}};
    std::vector<failed_line> failures;
    cache_line apart;  // from the next thread's slot
  };
  // All lines without a thread. The mutex guards everything. The thread that erases a line from `lines` owns its
  // outcome.
  struct parking {
    mutable std::mutex mutex;
    std::set<std::uint32_t> lines;
    std::atomic<bool> has_begun{false};  // the handler of any of them
    std::uint64_t succeeded = 0;
    result_collector results{{}, {}};
    std::vector<failed_line> failures;
  };

  [[nodiscard]] slot& slot_of(std::uint32_t thread) noexcept { return slots_[threads_ == 1 ? 0 : thread]; }
  /// The line that has ended, or kIdle if it was abandoned.
  static std::uint32_t end_line(slot& s) noexcept;
  static std::uint32_t end_line_locked(slot& s) noexcept;
  static void count_succeeded(slot& s) noexcept;
  void record(result_collector& results, std::vector<failed_line>& failures, failed_line failure,
              std::string_view result_id, std::uint32_t result_line, std::string_view dead_reason,
              std::uint32_t attempts) const;
  /// Call it with the lock of `parked_`.
  [[nodiscard]] std::vector<std::uint32_t> unended_locked() const;
  void subtract(std::uint32_t lines);
  void finish();

  loop& loop_;
  ended on_ended_;
  const std::uint32_t threads_;
  std::unique_ptr<slot[]> slots_;
  parking parked_;
  std::optional<std::promise<void>> release_;  // until the reserved thread is released
  std::future<void> released_;
  cache_line before_cursor_;
  std::atomic<std::uint32_t> cursor_{0};
  cache_line behind_cursor_;
  std::atomic<std::uint32_t> unfinished_;
  std::atomic<bool> finished_{false};
};

}  // namespace leveret::core
