/// A look-up finds a job in a broker's SQL store by the record that names its message. Workers write such records only
/// for jobs with results, because a SQL broker searches for the others. Next to RabbitMQ that search would be made for
/// each job that is still queued, so here all jobs get one.
#pragma once

#include "transports/transport.hpp"

namespace leveret::core {

/// Adds records without lines for the new messages of `s` that have no reply address, if `store` keeps records.
void record_moves_without_results(settlement& s, transport& store, unix_ms now);

}  // namespace leveret::core
