/// Tells the store which of the workers that it misses still report to the broker.
#pragma once

#include "transports/transport.hpp"
#include "transports/vouching.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

/// The store and the broker must live until `calls` has ended.
void vouch_by_reports(vouching_store& store, transport& broker, const open_calls& calls);

}  // namespace leveret::core
