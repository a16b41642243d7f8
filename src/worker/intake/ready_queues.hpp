/// Asks the broker which queues have ready messages.
#pragma once

#include <functional>
#include <vector>

#include "worker/intake/consumed_queue.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

/// Calls `then` on the loop. A queue without an answer counts as one that has ready messages.
void find_ready(tracker_context& c, std::vector<consumed_queue*> queues,
                std::function<void(const std::vector<consumed_queue*>&)> then);

}  // namespace leveret::core
