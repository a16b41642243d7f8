/// Measures how long attempts run, and how long their jobs have waited, on the thread that runs them.
///
/// Very short jobs take less time than reading the clock. So if a thread has run a task's jobs quickly for a while, it
/// reads the clock after several of them, and counts each with the mean time. docs/adr/0042.
#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/loop.hpp"
#include "handlers/registry.hpp"

namespace leveret::core {

/// The upper bounds of the histograms in milliseconds. Longer times are counted behind the last one.
inline constexpr std::array<std::int64_t, 14> kDurationBounds = {
    1, 3, 10, 30, 100, 300, 1'000, 3'000, 10'000, 30'000, 100'000, 300'000, 1'000'000, 3'600'000};
inline constexpr std::size_t kDurations = kDurationBounds.size() + 1;
[[nodiscard]] std::size_t place_of(std::chrono::nanoseconds duration) noexcept;

/// Makes the rows of queues different from those of tasks.
[[nodiscard]] inline task_key key_of_queue(std::string_view queue) noexcept { return ~key_of(queue); }

struct times_row {
  std::atomic<std::uint64_t> key;  ///< a task or a queue
  std::atomic<std::uint64_t> nanoseconds;
  std::atomic<std::uint64_t> counts[kDurations];

  /// Adds jobs that took this long together, each about the same.
  void add(std::uint64_t jobs, std::chrono::nanoseconds all) noexcept;
};

/// A job that succeeded.
struct times_sample {
  static constexpr std::size_t kIdBytes = 64;

  std::atomic<std::uint64_t> task;
  std::atomic<std::uint64_t> queue;
  std::atomic<std::uint64_t> started;  ///< unix_ms
  std::atomic<std::uint64_t> nanoseconds;
  std::atomic<std::uint64_t> id[kIdBytes / 8];  ///< padded with zeros
};

/// One thread writes to it, and the worker's loop may read it at any time. It can be in memory that processes share,
/// where it outlives its thread. All zeros is an empty table.
struct times_table {
  static constexpr std::uint32_t kRows = 16'384;  ///< further tasks and queues are not timed, and the worker says so
  static constexpr std::uint32_t kSamples = 16;

  std::atomic<std::uint32_t> used;     ///< the number of rows in use
  std::atomic<std::int64_t> since;     ///< when the thread last read the clock, on the steady clock in ns
  std::atomic<std::uint64_t> sampled;  ///< the total number of samples; the newest are in `samples`
  times_sample samples[kSamples];
  times_row rows[kRows];
};

struct free_times {
  void operator()(times_table* table) const noexcept;
};
using own_times = std::unique_ptr<times_table, free_times>;
/// Creates an empty table in this process. Pages that were never written take no memory.
[[nodiscard]] own_times make_times();

/// Finds rows of a table, and adds missing ones. Only for the thread that writes to it.
class times_rows {
 public:
  explicit times_rows(times_table& table);
  /// Returns null if there is no room.
  [[nodiscard]] times_row* find(task_key key);

 private:
  times_table& table_;
  std::unordered_map<task_key, times_row*> rows_;
};

/// For attempts that end on any thread.
class shared_times {
 public:
  explicit shared_times(times_table& table) : rows_(table) {}
  void add(task_key task, std::chrono::nanoseconds took);

 private:
  std::mutex mutex_;  // a leaf
  times_rows rows_;
};

/// Measures the attempts of one thread.
class attempt_times {
 public:
  /// Null: nothing is measured.
  attempt_times(times_table* table, const loop& l);

  /// The next attempts are for jobs of this message. `due`: 0 if it was due when it was sent.
  void begin(std::string_view queue, std::string_view message_id, unix_ms due) {
    if (table_ != nullptr) begin_message(queue, message_id, due);
  }
  /// The next job was sent with that message.
  void sent_with(std::string_view message_id);
  void of_task(const registered_task& task) {
    if (table_ != nullptr && task.index != task_) change_task(task);
  }
  /// An attempt has ended. If it returns true, call `look`.
  [[nodiscard]] bool ended() noexcept { return ++attempts_ >= lap_; }
  /// Whether attempts have ended since the clock was read. They were probably very short.
  [[nodiscard]] bool in_lap() const noexcept { return attempts_ != 0; }
  /// Reads the clock. `job` has just succeeded, unless it is empty.
  void look(std::string_view job) { add_lap(loop_.now(), job); }
  /// The running attempt continues without the thread. Returns when it began.
  loop::clock::time_point deferred();
  /// No attempt follows for now.
  void end() {
    if (attempts_ != 0) add_lap(loop_.now(), {});
  }
  /// The thread is about to wait.
  void rest() {
    end();
    last_ = {};
  }
  /// The thread has waited, for example for a lock.
  void go_on() {
    if (table_ != nullptr) last_ = loop_.now();
  }

 private:
  /// The most attempts between two readings of the clock.
  static constexpr std::int64_t kMaxLap = 32;
  /// The usual time between two readings, of which a reading costs a hundredth.
  static constexpr std::chrono::nanoseconds kLap{10'000};
  /// This many quick jobs are measured one by one, and fewer after a slow one. If such a group takes long, usually a
  /// single job was the reason.
  static constexpr std::uint32_t kTrusted = 1'000;
  static constexpr std::uint32_t kDoubted = 250;
  static constexpr std::chrono::nanoseconds kSlow{500'000};
  static constexpr std::uint32_t kNone = UINT32_MAX;

  struct paced_task {
    times_row* row = nullptr;
    task_key key = kNoTask;
    std::uint32_t quick = 0;  ///< quick jobs in a row, up to kTrusted
  };

  void begin_message(std::string_view queue, std::string_view message_id, unix_ms due);
  void change_task(const registered_task& task);
  void add_lap(loop::clock::time_point now, std::string_view job);
  void add_quick(std::uint32_t jobs, std::chrono::nanoseconds took, loop::clock::time_point end);
  /// Jobs that started at `begin`, on the steady clock.
  void add_waits(std::uint64_t jobs, loop::clock::time_point begin);
  void add_sample(std::string_view job, loop::clock::time_point begin, std::chrono::nanoseconds took);
  [[nodiscard]] unix_ms wall_at(loop::clock::time_point when);

  times_table* const table_;
  const loop& loop_;
  std::unique_ptr<times_rows> rows_;
  std::vector<paced_task> tasks_;  // by index
  std::uint32_t task_ = kNone;
  std::uint32_t attempts_ = 0;  // since the last reading
  std::uint32_t lap_ = kNone;   // the value that it may get
  loop::clock::time_point last_{};
  std::string queue_;
  task_key queue_key_ = kNoTask;
  times_row* waits_ = nullptr;
  unix_ms due_ = 0;  // 0: unknown
  bool due_given_ = false;
  loop::clock::time_point compared_{};  // when both clocks were last compared
  unix_ms wall_ = 0;
  loop::clock::time_point next_sample_{};
};

}  // namespace leveret::core
