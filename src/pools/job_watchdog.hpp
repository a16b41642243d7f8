/// Decides for which job a process of the pool is killed: one that was cancelled by force, or that exceeds one of its
/// limits.
///
/// The handler of a cancelled job is first interrupted, and gets some seconds to clean up. If programs that it started
/// are still running, its process is killed together with them. Other jobs in the process get a moment to finish,
/// because they are killed too, and no more jobs start there. Before the kill, the process is asked for the job's
/// stack.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/loop.hpp"
#include "codec/codec.hpp"
#include "pools/pool.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

class process_pool;

/// The line that a child's thread runs past its time limit, or 0. The child may change both atomic words at any moment.
template <class Limit, class Running>
[[nodiscard]] packed_line late_line(const Limit& limit, const Running& running, std::int64_t now) {
  const std::int64_t at = limit.load(std::memory_order_acquire);
  if (at == 0 || at > now) return 0;
  const packed_line line = running.load(std::memory_order_acquire);
  // The late job may have ended just now, and the next one have begun.
  return limit.load(std::memory_order_acquire) == at ? line : 0;
}

/// A fact that a child may report: the limits that only this process can check, with a line for each task: `BYTES
/// MILLISECONDS NAME`, for the memory and for the time without progress. 0 means no limit.
inline constexpr const char* kFactResourceLimits = "limits";

inline constexpr const char* kReasonMemoryLimit = "memory_limit";
inline constexpr const char* kReasonIdleLimit = "idle_limit";

struct killed_line {
  packed_line line = 0;
  const char* reason = nullptr;           ///< of a dead job; null: it was cancelled
  std::string error;                      ///< what it did
  std::optional<std::string> stack = {};  ///< where its handler was; set when its process has answered
  bool is_suspect = false;                ///< another job of its process may be the cause, so it runs again alone
};

/// Part of process_pool. Used on its loop.
class job_watchdog {
 public:
  explicit job_watchdog(process_pool& pool) : pool_(pool) {}

  /// Reads the fact `kFactResourceLimits`.
  void learn(std::string_view fact);
  /// Reads the memory limits of C++ tasks.
  void learn(const registry& tasks);
  /// A job has reported progress.
  void on_progress(std::string_view job_id);
  /// Ends a job, by force if necessary. Does nothing if it is not running.
  void cancel(std::string_view job_id);
  /// As `pool::find_stack`.
  void find_stack(const std::string& job_id, const stack_reply& then);
  /// A child has answered a request for a stack.
  void on_stack(std::string_view job_id, const std::optional<std::string>& stack);
  /// Called from time to time. Kills processes that must be killed.
  void check();
  /// The reason if `child` was killed because of this line. Null if it was not.
  [[nodiscard]] const killed_line* killed_for(std::uint32_t child, packed_line line) const noexcept;
  /// The child has been replaced by another process.
  void reset(std::uint32_t child);

 private:
  using clock = loop::clock;

  /// A job that must end. It may just be starting, so the pool looks for it until it must be visible.
  struct cancelled_job {
    clock::time_point until;
    std::optional<clock::time_point> seen;
    std::uint32_t child = 0;  ///< where it was seen
    bool runs = false;        ///< whether it was running at the last check
  };
  struct process_status {
    std::optional<clock::time_point> since;  ///< when the first of them was found
    bool killed = false;
    std::vector<killed_line> lines;
    std::optional<clock::time_point> stacks_asked;                 ///< for `lines`
    std::multimap<std::string, stack_reply, std::less<>> waiting;  ///< for stacks, by the job's id

    [[nodiscard]] const killed_line* find(packed_line line) const noexcept;
  };

  struct resource_limits {
    std::uint64_t bytes = 0;
    std::chrono::milliseconds idle{0};
  };
  /// A running line, if any task has such limits.
  struct watched_line {
    resource_limits limits;
    std::string job;
    clock::time_point progress;  ///< the time of the last progress, or of the start
  };

  void find_cancelled(std::uint32_t child, process_status& status);
  void find_late(std::uint32_t child, process_status& status) const;
  /// Finds jobs that use too much memory or have not reported progress for too long.
  void find_greedy_and_idle(std::uint32_t child, process_status& status);
  [[nodiscard]] watched_line watch(packed_line line);
  /// The id of a running line's job, valid until the next call. Empty if its message was abandoned.
  [[nodiscard]] std::string_view job_of(packed_line line);
  /// Asks for the stacks of the lines for which a child is to be killed. Returns whether to wait for them.
  [[nodiscard]] bool waits_for_stacks(std::uint32_t child, process_status& status,
                                      const std::vector<packed_line>& running);
  void end(std::uint32_t child, process_status& status);
  /// Starts no more lines in the child, which ends when no line is running there. Any thread.
  void retire(std::uint32_t child);

  process_pool& pool_;
  std::map<std::string, cancelled_job, std::less<>> cancelled_;  // by id
  std::vector<process_status> statuses_;
  std::map<std::string, resource_limits, std::less<>> tasks_;
  std::map<packed_line, watched_line> watched_;
  line_codec codec_;
};

}  // namespace leveret::core
