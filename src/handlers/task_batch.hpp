/// What a batch task declares: its handler gets many jobs in one call. It is the member `batch` of the task's
/// signature, and so reaches a worker as limits do:
///
///     "batch":{"size":64,"wait_ms":50,"group_by":{"name":"tenant","position":0,"field":"tenant"},"defers":true}
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <stdexcept>
#include <string_view>

#include "codec/record_lines.hpp"
#include "handlers/job_value.hpp"

namespace leveret::core {

inline constexpr std::int64_t kMaxBatchSize = 10'000;
/// Collected jobs are not acknowledged, and RabbitMQ's timeout for that is 30 minutes by default.
inline constexpr std::chrono::milliseconds kMaxBatchWait{600'000};

struct task_batch {
  std::uint32_t size = 0;             ///< the most jobs in a call
  std::chrono::milliseconds wait{0};  ///< how long a job waits for others
  job_value group_by;                 ///< the jobs of a call have the same value
  bool defers = false;                ///< its calls go on without a thread
};

/// Nullopt if it is not a batch task. Throws std::invalid_argument.
[[nodiscard]] inline std::optional<task_batch> read_batch(std::string_view signature) {
  const std::string_view object = member_of(signature, "batch");
  if (object.empty()) return std::nullopt;
  const std::int64_t size = number_in(object, "size", 0);
  if (size < 1 || size > kMaxBatchSize)
    throw std::invalid_argument("the size of a batch must be from 1 to 10,000 jobs");
  const std::chrono::milliseconds wait(number_in(object, "wait_ms", 0));
  if (wait.count() < 0 || wait > kMaxBatchWait) throw std::invalid_argument("a batch may wait for at most 10 minutes");
  const std::string_view group = member_of(object, "group_by");
  return task_batch{static_cast<std::uint32_t>(size), wait, job_value(name_in(group, "name"), group),
                    member_of(object, "defers") == "true"};
}

}  // namespace leveret::core
