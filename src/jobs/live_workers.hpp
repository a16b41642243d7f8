/// What the reports of workers (worker/reporting/worker_report.cpp) say of their jobs and tasks.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "sending/client.hpp"

namespace leveret::core {

struct live_worker {
  struct job {
    std::string task;
    unix_ms since = 0;
  };

  unix_ms reported = 0;
  std::string name;
  std::int64_t pid = 0;
  std::vector<std::string> queues;         ///< as the broker names them
  std::vector<std::string> pulled_queues;  ///< the broker does not count it as a consumer of these
  std::string tasks;                       ///< separated by ", "
  std::size_t threads = 0;
  std::int64_t last_cancellation = 0;       ///< see `cancellation_watch::last_applied`
  std::map<std::string, job> running;       ///< by id; a report names only the first 100
  std::size_t all_running = 0;              ///< including the others
  std::vector<std::string> queues_waiting;  ///< those of which it holds jobs that have not started
  std::vector<std::string> storing;  ///< the messages whose results it is storing; a report names only the first 100
  std::size_t all_storing = 0;       ///< including the others

  /// Whether jobs of the message may have finished here, although they have no result yet.
  [[nodiscard]] bool may_be_storing(const std::string& message_id) const {
    return all_storing > storing.size() || std::find(storing.begin(), storing.end(), message_id) != storing.end();
  }
  [[nodiscard]] bool has_task(const std::string& task) const {
    return (", " + tasks + ", ").find(", " + task + ", ") != std::string::npos;
  }
};

/// The workers that have not stopped. Makes one call.
[[nodiscard]] std::vector<live_worker> live_workers(client& broker, client::patience at_most = {});

}  // namespace leveret::core
