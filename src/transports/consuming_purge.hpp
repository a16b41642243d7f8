/// Purges a queue of a broker that does not show its messages. Its own purge does not say what it has removed, so this
/// consumes the messages, and settles their jobs as cancelled.
#pragma once

#include <cstdint>
#include <string>

#include "base/action_progress.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// Consumes about as many messages as are ready now. Their results, notices, keys and permits are part of their
/// settlements. `l` is the loop of `broker`. `then` gets the number of messages, and `progress` counts their jobs.
void purge_by_consuming(transport& broker, loop& l, const std::string& queue, transport::reply<std::uint64_t> then,
                        shared_progress progress = std::make_shared<action_progress>());

}  // namespace leveret::core
