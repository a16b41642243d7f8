/// Purges a queue whose messages may have permits. A broker's own purge does not say what it has removed, so this
/// consumes the messages. Those that workers have keep their permits.
#pragma once

#include <cstdint>
#include <string>

#include "transports/transport.hpp"

namespace leveret::core {

/// Consumes from `broker` about as many messages as are ready now. Gives back their permits in `store`, and releases
/// their keys, before it acknowledges them. `l` is the loop of both.
void purge_with_permits(transport& broker, transport& store, loop& l, const std::string& queue,
                        transport::reply<std::uint64_t> then);

}  // namespace leveret::core
