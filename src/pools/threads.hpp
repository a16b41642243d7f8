/// A pool of threads in this process. They run only handlers.
#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <deque>
#include <future>
#include <list>
#include <mutex>
#include <string>
#include <thread>
#include <unordered_map>
#include <utility>
#include <vector>

#include "handlers/attempt.hpp"
#include "message/priority_order.hpp"
#include "pools/pool.hpp"
#include "pools/thread_work.hpp"

namespace leveret::core {

/// The time that a thread spends with one message. Messages of other queues wait about 10 ms for its end.
class thread_turn {
 public:
  /// `queues`: how many have something to start. `prioritized`: some go before others, so the thread chooses again
  /// before each line.
  thread_turn(const std::atomic<std::uint32_t>& queues, const std::atomic<bool>& prioritized) noexcept
      : queues_(queues), prioritized_(prioritized) {}
  /// Called before each line. Returns false before the first one, so that each turn starts something.
  [[nodiscard]] bool is_over() noexcept {
    over_ = std::exchange(started_, true) && queues_.load(std::memory_order_relaxed) > 1 &&
            (prioritized_.load(std::memory_order_relaxed) || is_late(++contested_));
    return over_;
  }
  /// The last result of `is_over`. If true, the thread may have left lines that it could have taken.
  [[nodiscard]] bool was_over() const noexcept { return over_; }

 private:
  static constexpr std::chrono::milliseconds kLength{10};

  /// Reading the clock costs as much as a short line. So it is read after 1, 2, 4 and 8 lines during which another
  /// queue waited, and then after every 8.
  [[nodiscard]] bool is_late(std::uint32_t lines) const noexcept {
    return (lines % 8 == 0 || (lines & (lines - 1)) == 0) && std::chrono::steady_clock::now() - since_ >= kLength;
  }

  const std::atomic<std::uint32_t>& queues_;
  const std::atomic<bool>& prioritized_;
  const std::chrono::steady_clock::time_point since_ = std::chrono::steady_clock::now();
  std::uint32_t contested_ = 0;
  bool started_ = false;
  bool over_ = false;
};

/// Runs the line that `w.take` returned for `thread`.
void run_line(attempt_runner& runner, const std::shared_ptr<thread_work>& w, std::uint32_t thread, std::uint32_t line);
/// Runs lines of `w` on this thread until none is left to start, or until its turn is over.
void run_lines(attempt_runner& runner, const std::shared_ptr<thread_work>& w, std::uint32_t thread,
               thread_turn* turn = nullptr);

class thread_pool final : public pool {
 public:
  /// Starts `threads` threads. `settings` and `l` must outlive the pool.
  thread_pool(std::uint32_t threads, run_settings& settings, loop& l);
  ~thread_pool() override;

  [[nodiscard]] std::uint32_t threads() const override { return count_; }
  [[nodiscard]] bool has_free_thread() const override {
    const std::lock_guard<std::mutex> lock(mutex_);
    return idle_ > 0;
  }
  std::shared_ptr<work> run(delivery d, work::ended on_ended) override;
  std::shared_ptr<work> run_next(delivery d, work::ended on_ended) override;
  std::shared_ptr<work> reserve(delivery d, work::ended then) override;
  std::shared_ptr<work> run_reserved(delivery d, work::ended on_ended) override;
  void prioritize(const std::string& queue, job_priority priority) override;
  [[nodiscard]] std::vector<const times_table*> times() const override;
  [[nodiscard]] std::atomic<bool>& stopping() override { return settings_.stopping; }
  /// Interrupts the job's handler, if its context supports that.
  [[nodiscard]] bool kill_job(std::string_view job_id) override;
  void find_stack(const std::string& job_id, const stack_reply& then) override;
  [[nodiscard]] bool abandon() override { return false; }  // a thread cannot be ended from outside
  void stop() override;

 private:
  // The works of one queue. Threads run the first one together.
  struct lane {
    std::deque<std::shared_ptr<thread_work>> works;
    job_priority priority = job_priority::normal;
    bool listed = false;  // it is in `turns_`
  };

  std::shared_ptr<work> add(lane& to, std::shared_ptr<thread_work> w, bool first = false);
  void remove_front(lane& from);
  /// The next lane of this priority with works. Null if there is none.
  [[nodiscard]] lane* next_lane(job_priority priority);
  /// The next lane to take from. There must be works.
  [[nodiscard]] lane* next_lane();
  [[nodiscard]] bool must_wake();
  void serve(std::uint32_t thread);
  /// Returns a work of the queue whose turn it is. `exhausted`: the previous one, if it has nothing more to start.
  /// `from`: its lane, and afterwards that of the new one.
  std::shared_ptr<thread_work> next(const std::shared_ptr<thread_work>& exhausted, lane*& from, attempt_runner& runner);

  const std::uint32_t count_;
  run_settings& settings_;
  loop& loop_;
  // The number of lanes with works. Written under the lock, and read whenever lines are taken, so it is separate from
  // what changes often.
  alignas(64) std::atomic<std::uint32_t> queues_{0};
  std::atomic<bool> prioritized_{false};  // some lane is not of normal priority
  // Guards everything below. Locked once for each message and thread, never while a handler runs.
  alignas(64) mutable std::mutex mutex_;
  std::condition_variable changed_;
  // One for each queue. Only the loop uses the map itself, so it searches without the lock.
  std::unordered_map<std::string, lane> lanes_;
  lane reserved_;  // jobs for which a thread was reserved, which go first
  // By priority: the lanes with works in the order of their turns, starting with the one that had the last turn. Lanes
  // that have become empty are removed when their turn comes.
  std::array<std::list<lane*>, 3> turns_;
  priority_order order_;
  std::uint32_t idle_ = 0;  // waiting threads
  bool waking_ = false;     // one of them was notified, and has not run yet
  bool stopping_ = false;
  std::vector<own_times> times_;  // one for each thread, and one for attempts without a thread
  shared_times parked_times_;
  std::vector<std::thread> threads_;
  std::list<std::future<void>> stack_searches_;  // only the loop uses it; the destructor waits for them
};

}  // namespace leveret::core
