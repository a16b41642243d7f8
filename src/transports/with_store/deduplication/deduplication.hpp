/// A broker cannot change a message that it has delivered. So the store next to it has markers that say what became of
/// the message's jobs (transports/markers.hpp), and a redelivery lacks the jobs that have left it (redeliveries.hpp). A
/// worker sees a transport with checkpoints, and with a SQL store one that `replaces_in_place`.
///
/// | a settlement | goes to |
/// | --- | --- |
/// | begins or moves a job that must not start twice | begin_protocol.hpp, and then to one of the next two |
/// | has more than results, and a SQL store can take all of it | hand_over_protocol.hpp |
/// | any other | broker_protocol.hpp, which uses successor_protocol.hpp next to Redis |
#pragma once

#include <memory>

#include "transports/with_store/open_calls.hpp"
#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

/// `storing` is the answer of `with_results`. `sql` is null for Redis; otherwise it outlives the transport's calls.
[[nodiscard]] std::unique_ptr<transport> with_deduplication(std::unique_ptr<transport> storing, sql_context* sql,
                                                            std::shared_ptr<const open_calls> calls,
                                                            const transport_limits& lim);

}  // namespace leveret::core
