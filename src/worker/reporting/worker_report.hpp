/// The report that a worker publishes every few seconds, for `leveret inspect workers` and `leveret top`.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "codec/codec.hpp"
#include "settling/settling.hpp"

namespace leveret::core {

/// How often it is published, and how long it is valid. A worker that disappears without a last report is shown for
/// that time.
inline constexpr std::chrono::milliseconds kReportEvery{5'000};
inline constexpr std::chrono::milliseconds kReportTtl{15'000};
/// The most running jobs in a report.
inline constexpr std::size_t kReportedJobs = 100;

struct running_job {
  std::string id;
  std::string task;
  unix_ms since = 0;  ///< when its message was delivered
};

/// The jobs in a worker's messages of one queue.
struct held_jobs {
  std::string queue;
  std::uint64_t waiting = 0;
  std::uint64_t running = 0;
  std::uint64_t cancelled = 0;  ///< before their start; the broker still counts them

  bool operator==(const held_jobs& other) const noexcept {
    return queue == other.queue && waiting == other.waiting && running == other.running && cancelled == other.cancelled;
  }
};

struct worker_facts {
  std::string name;
  std::vector<std::string> queues;
  std::string tasks;  ///< names, separated by commas
  std::uint32_t threads = 0;
  unix_ms started = 0;
  bool stopping = false;
  bool stopped = false;  ///< this is its last report
  tally counts;
  std::vector<running_job> running;
  std::vector<held_jobs> held;
  std::vector<std::string> storing;  ///< the ids of the first messages whose results it is storing
  std::size_t all_storing = 0;       ///< including the others
  std::int64_t cancellation = 0;     ///< see `cancellation_watch::last_applied`
  bool marks_begins = false;         ///< on a broker where other workers may not (message/crashes.hpp)
  std::string measures;              ///< JSON
  bool has_store = false;            ///< see store_watch.hpp
  bool has_free_thread = false;
  std::vector<std::string> former_queues;  ///< it reads these too (former_queues.hpp)
  std::vector<std::string> pulled_queues;  ///< the broker does not count it as a consumer of these
};

/// A JSON object. docs/reference/json-output.md has its schema (`leveret inspect workers --json`).
[[nodiscard]] std::string worker_report(const worker_facts& facts);
/// The `tasks` of such a report. Nullopt if its worker has stopped, or if it has no such member.
[[nodiscard]] std::optional<std::string> tasks_of_live_worker(std::string_view report);
/// Members of such a report that are true or missing.
inline constexpr const char* kHasStore = "store";
inline constexpr const char* kHasFreeThread = "free";
/// The `queues` of such a report. None if its worker stops, or the report lacks that member.
[[nodiscard]] std::set<std::string> queues_served_if(std::string_view report, std::string_view member);

/// The value of a `kStackAnswerFact`, a JSON object. `stack` is what `handler_context::stack_of` has returned.
[[nodiscard]] std::string stack_answer(const std::string& worker, const std::optional<std::string>& stack);

/// Reads a job's id and task from its line, for people, as far as possible.
class line_reader {
 public:
  /// At least body::kPadding readable bytes must follow `line`.
  [[nodiscard]] running_job read(const std::string& message_id, std::string_view line, std::uint32_t index);

 private:
  line_codec codec_;
};

}  // namespace leveret::core
