/// Connects a call that changes many jobs with the thread that shows its progress and may stop it.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>

namespace leveret::core {

struct action_progress {
  std::atomic<bool> stopped{false};  ///< the call then finishes its step, and returns what it has done
  std::atomic<std::uint64_t> jobs{0};
};
using shared_progress = std::shared_ptr<action_progress>;

}  // namespace leveret::core
