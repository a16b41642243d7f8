/// The limits that a task declares for its jobs over all workers. They are the member `limits` of the task's signature,
/// so they reach a worker in the same way from Python, from plugins and from child processes:
///
///     "limits":[{"most":2,"key":"customer","position":0,"default":7},{"most":100,"per_ms":60000,"name":"api"},
///               {"most":90000,"per_ms":60000,"cost":{"name":"tokens","position":2}}]
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "handlers/job_value.hpp"

namespace leveret::core {

struct task_limit {
  std::uint32_t most = 0;
  std::chrono::milliseconds per{0};  ///< 0: `most` run at the same time. Otherwise so many start in any such span
  std::string name;                  ///< tasks with the same name and `per` share the limit; empty: the task's own
  job_value key;                     ///< the limit holds for each of its values
  job_value cost;                    ///< how many permits a job needs; without it, one
  std::string header;                ///< instead of `key`
  bool until_end = false;            ///< a job keeps its permit through waits and retries: "until":"end"
  std::string gates;                 ///< its `limit_gates`

  [[nodiscard]] bool has_key() const noexcept { return !key.name.empty() || !header.empty(); }
  /// The gate for a job. It ends with the `key_text`.
  [[nodiscard]] std::string gate_of(std::string_view line, bool foreign) const;
  /// How many permits a job needs, rounded up. Nullopt if its cost is not a number from 0 to `most`.
  [[nodiscard]] std::optional<std::uint32_t> cost_of(std::string_view line, bool foreign) const;
  /// The error of a job that has no `cost_of`.
  [[nodiscard]] std::string cost_error(std::string_view line, bool foreign) const;
};

/// The limits in a signature, in the order in which jobs take them, which is the same for all tasks so that none can
/// deadlock. Those with `until_end` come first. Throws std::invalid_argument.
[[nodiscard]] std::vector<task_limit> read_limits(std::string_view task, std::string_view signature);

}  // namespace leveret::core
