/// Ends jobs as cancelled before a worker has them: when they are cancelled, and when their queue is purged.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

/// A line of a message. Valid as long as that.
struct waiting_job {
  std::string id;          ///< `<message_id>/<line>`, also if the job has an id of its own
  std::string message_id;  ///< of its first message
  std::uint32_t line = 0;
  std::string_view text;
  std::string task;  ///< empty if the line is malformed or a foreign object
  std::string own_id;
  std::uint32_t retry_count = 0;
  bool ends = false;

  /// Whether it can have its id at another position.
  [[nodiscard]] bool may_move() const { return !task.empty() && own_id.empty(); }
  /// The id that its handler sees.
  [[nodiscard]] const std::string& line_id() const { return own_id.empty() ? id : own_id; }
};
[[nodiscard]] std::vector<waiting_job> jobs_of(const message& m);
/// Appends the job's line for another message. It names its id there, if it can.
void append_with_id(std::string& to, const waiting_job& job);

struct early_end {
  waiting_change change;
  std::vector<std::string> finished;  ///< for `gate_changes::finished`
  /// Jobs whose stored result is dead. Their worker may have been killed before the broker had their records.
  std::vector<dead_job> dead{};
};

/// Ends the jobs that are marked. The others must be able to move. Like a worker, it makes a record only if the message
/// has a reply address.
[[nodiscard]] early_end end_cancelled(const message& m, const std::vector<waiting_job>& jobs, bool with_records,
                                      unix_ms now);
/// Ends all jobs that have no end in `stored`, but keeps only what a program may wait for. So a purge frees space.
[[nodiscard]] early_end end_purged(const message& m, unix_ms now, const std::vector<result_chunk>& stored = {});
/// The ids under which a store next to the broker has what became of the jobs of a message that has come back.
[[nodiscard]] std::vector<std::string> ids_of_ends(const message& m);

/// The record of a job of `m` that ends without a worker.
[[nodiscard]] result_chunk record_of_end(const message& m, const waiting_job& job, unix_ms now);

}  // namespace leveret::core
