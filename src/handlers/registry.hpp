/// The tasks that a worker can run. Plugins register them through the C ABI, and each line looks one up by name.
#pragma once

#include <leveret/abi.h>

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "handlers/task_batch.hpp"
#include "handlers/task_limit.hpp"

namespace leveret::core {

/// A context that a thread must enter before it runs certain handlers, for example an interpreter's lock. A pool thread
/// enters it for the first job that needs it, and stays inside for the following jobs. It leaves it for a task without
/// the context, or when there is nothing to run. Only pool threads call these functions. Several may be inside at the
/// same time, unless `enter` waits.
class handler_context {
 public:
  handler_context() = default;
  handler_context(const handler_context&) = delete;
  handler_context& operator=(const handler_context&) = delete;
  virtual ~handler_context() = default;

  virtual void enter() = 0;
  virtual void leave() = 0;
  /// The thread ends, and will not enter again. It is outside of the context.
  virtual void end_thread() = 0;
  /// The job was cancelled by force. If its handler runs in this context, it should end soon. Any thread. Does not
  /// block.
  virtual void interrupt(std::string_view /*job_id*/) {}
  /// The same for all of its handlers, because the process is about to be killed.
  virtual void interrupt_all() {}
  /// Where the job's handler is now, as text. Empty if it does not run in this context. Nullopt if the context does not
  /// answer within some seconds. Blocks until then. Any thread outside of the context.
  [[nodiscard]] virtual std::optional<std::string> stack_of(std::string_view /*job_id*/) { return std::string(); }
};

/// A task's name as one word, which is the same in all processes of a worker. It makes notes about each message cheap.
using task_key = std::uint64_t;
inline constexpr task_key kNoTask = 0;
inline constexpr task_key kSeveralTasks = UINT64_MAX;
[[nodiscard]] task_key key_of(std::string_view task) noexcept;
/// The key for jobs of two tasks together.
[[nodiscard]] constexpr task_key join(task_key one, task_key other) noexcept {
  if (one == kNoTask || one == other) return other;
  return other == kNoTask ? one : kSeveralTasks;
}

struct registered_task {
  std::string name;
  task_key key = kNoTask;
  std::string queue;              ///< empty: the default for native tasks
  std::int32_t max_retries = -1;  ///< -1: not set
  std::string signature;          ///< JSON; may be empty
  std::string source;             ///< the plugin's file, or the program, for messages
  std::vector<task_limit> limits;
  std::optional<task_batch> batch;
  /// Its handler runs for a cancelled or expired job too: `catch_cancel` in the signature.
  bool catches_cancel = false;
  /// Its handler runs without the thread that has taken the job, as a coroutine does: `defers` in the signature.
  bool defers = false;
  std::uint32_t index = 0;  ///< without gaps, for per-thread tables
  handler_context* context = nullptr;
  std::chrono::milliseconds hard_limit{0};    ///< after this time its process is killed; 0: no limit
  std::uint64_t memory_limit = 0;             ///< of a C++ task, in bytes; 0: no limit
  std::chrono::milliseconds backoff_base{0};  ///< of a C++ task, as in `retry_policy`; 0: the worker's
  std::chrono::milliseconds backoff_cap{0};
  leveret_task abi{};  ///< its strings point into this object
};

/// Filled before the worker starts, and constant afterwards, so lookups need no lock.
class registry {
 public:
  registry() = default;
  registry(const registry&) = delete;
  registry& operator=(const registry&) = delete;
  ~registry();  ///< ends the lifespans, and calls each task's destroy_state

  /// Adds a task. Returns an empty text, or why it was refused (for two tasks with the same name, the text names both
  /// sources). `context` must outlive every pool that runs the task; null: no context is needed. A hard limit needs a
  /// pool of processes, because threads cannot be killed.
  [[nodiscard]] std::string add(const leveret_task& task, std::string_view source, handler_context* context = nullptr,
                                std::chrono::milliseconds hard_limit = {});
  [[nodiscard]] const registered_task* find(std::string_view name) const noexcept;
  [[nodiscard]] const std::vector<std::unique_ptr<registered_task>>& tasks() const noexcept { return tasks_; }
  [[nodiscard]] std::string names() const;  ///< sorted, with commas, for messages

  void add_lifespan(const leveret_lifespan& lifespan, const std::string& source);
  /// Call it once, before this process runs handlers. Throws std::invalid_argument if a lifespan fails.
  void enter_lifespans() const;

 private:
  std::vector<std::pair<leveret_lifespan, std::string>> lifespans_;  // with their sources
  std::vector<std::unique_ptr<registered_task>> tasks_;
  std::unordered_map<std::string_view, const registered_task*> by_name_;
};

}  // namespace leveret::core
