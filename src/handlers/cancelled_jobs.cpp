#include "handlers/cancelled_jobs.hpp"

#include <algorithm>
#include <mutex>
#include <utility>

namespace leveret::core {

bool cancelled_jobs::add(std::string id, unix_ms time, bool terminate) {
  time = std::max<unix_ms>(time, 1);
  const std::unique_lock lock(mutex_);
  latest& known = ids_[std::move(id)];
  if (std::pair(time, terminate) <= std::pair(known.time, known.terminate)) return false;
  known = {time, terminate};
  any_.store(true, std::memory_order_release);
  return true;
}

unix_ms cancelled_jobs::find(std::string_view id) const {
  const std::shared_lock lock(mutex_);
  const auto found = ids_.find(std::string(id));
  return found == ids_.end() ? 0 : found->second.time;
}

}  // namespace leveret::core
