/// Notices of ended jobs, which are published with the settlement (contracts/README.md, Ended jobs). The header of a
/// message names the queue for them. A worker may have its own queue for messages without this header.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "codec/notices.hpp"
#include "handlers/attempt.hpp"
#include "message/ids.hpp"
#include "message/packer.hpp"
#include "pools/work.hpp"

namespace leveret::core {

/// Of the queues of notices that a worker reads, the one that hears of all its jobs. Empty if there is none.
[[nodiscard]] std::string own_notice_queue(const std::vector<std::string>& queues);

/// Sets the worker's own queue for notices in a message that names none, unless the message itself contains notices.
/// Removes the header from a refused message, because it cannot be trusted.
void set_notice_queue(delivery& d, const std::string& own_queue);

/// Copies notices for another application, which sent the jobs, to this worker's `own_notice_queue`. So the
/// application that ran the jobs gets them too.
void copy_to_own_queue(std::vector<message>& notices, const std::vector<std::string>& own, unix_ms now,
                       const random_source& random);

/// Adds the line of a job that is published again. A notice of several jobs becomes one notice for each, so that a
/// notice that fails or crashes its process does not delay the others.
void add_again(packer& lines, const message& m, std::string_view line);

/// The notices for one message's jobs, until they are published.
class ended_jobs {
 public:
  [[nodiscard]] bool empty() const noexcept { return lines_.empty() && !last_; }

  /// Adds a job of `m`. Sets its queue and the time. Does nothing if no application wants notices of it.
  void add(const message& m, ended_job job);
  /// Adds the ended jobs of `w`. `results` are the stored results of jobs that succeeded, and `failures` the others.
  /// Leaves out jobs that continue.
  void add(const work& w, const std::vector<result_chunk>& results, const std::vector<failed_line>& failures,
           unix_ms now, line_returner& returner);
  void add(ended_jobs&& others);

  /// Returns all notices, in as few messages as possible.
  [[nodiscard]] std::vector<message> take(unix_ms now, const random_source& random);

 private:
  void put(const ended_job& job);
  void finish_last();

  std::string queue_;
  packer lines_;
  std::optional<notice_writer> last_;  // most settlements have no notices
};

}  // namespace leveret::core
