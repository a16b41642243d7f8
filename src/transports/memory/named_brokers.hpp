/// The memory brokers of this process. Each exists as long as a transport has joined it. Thread-safe.
#pragma once

#include <memory>
#include <string>

#include "transports/memory/broker.hpp"

namespace leveret::core::memory {

/// Throws std::invalid_argument if the URL is not `memory://` and a name.
[[nodiscard]] std::shared_ptr<broker> join_broker(const std::string& url);
/// Call it without the broker's mutex.
void leave_broker(const broker& b);

}  // namespace leveret::core::memory
