/// Messages that are sent with a delay wait in the SQL store, where they can be counted, found and cancelled. Ordered
/// ones wait in the broker, and so do all others while the store is down or not the virtual host's.
#pragma once

#include <memory>

#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

/// `sql` outlives the transport's calls.
[[nodiscard]] std::unique_ptr<transport> with_stored_delays(std::unique_ptr<transport> broker, sql_context& sql,
                                                            const transport_limits& lim);

}  // namespace leveret::core
