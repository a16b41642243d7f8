/// Applies a task's `max_crashes=1` to jobs whose sender has set no limit, such as another program.
///
/// All that keeps a job from starting twice goes by a header of its message (message/crashes.hpp). In a database, the
/// mark of a single job's begin stores that header too. Other jobs first move to messages of their own that have it.
#pragma once

#include <optional>
#include <unordered_set>

#include "worker/intake/consumed_queue.hpp"
#include "worker/task_search.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class once_tasks {
 public:
  explicit once_tasks(tracker_context& context);

  /// Adds the header if that is enough. Returns a plan if the jobs must move instead of running.
  [[nodiscard]] std::optional<planned> protect(const consumed_queue& queue, delivery& d);

 private:
  [[nodiscard]] bool has_such_job(const message& m);

  tracker_context& c_;
  std::unordered_set<const registered_task*> tasks_;
  task_search search_;
  bool order_wins_logged_ = false;
};

}  // namespace leveret::core
