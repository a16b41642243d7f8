#include "handlers/cancelled_jobs.hpp"

#include <algorithm>
#include <mutex>
#include <utility>

#include "handlers/job_control.hpp"

namespace leveret::core {

bool cancelled_jobs::add(std::string id, unix_ms time, bool terminate) {
  time = std::max<unix_ms>(time, 1);
  const std::unique_lock lock(mutex_);
  const auto is_later = [this, time](std::string name) {
    unix_ms& known = ids_[std::move(name)];
    return std::exchange(known, std::max(known, time)) < time;
  };
  const bool terminates = terminate && is_later(terminated_id(id));
  if (!is_later(std::move(id)) && !terminates) return false;
  any_.store(true, std::memory_order_release);
  return true;
}

unix_ms cancelled_jobs::find(std::string_view id) const {
  const std::shared_lock lock(mutex_);
  const auto found = ids_.find(std::string(id));
  return found == ids_.end() ? 0 : found->second;
}

}  // namespace leveret::core
