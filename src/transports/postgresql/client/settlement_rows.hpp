/// What follows from settlements, as rows of the schema's types (tables.sql).
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "transports/postgresql/client/gate_rows.hpp"
#include "transports/transport.hpp"

namespace leveret::core::postgresql {

/// Declares the queues of dead jobs, notices and parked jobs.
void declare_queues(const settlement& s, session& db);

struct settlement_rows {
  /// Leaves out the messages of `publish` in front of `first`.
  void add(std::int64_t ref, const settlement& s, std::size_t first, unix_ms now, const transport_limits& lim);
  /// Call it last, so that notices share messages.
  void add_notices(unix_ms now);

  array messages;
  array results;
  array dead;
  array keys;
  gate_rows gates;
  std::vector<message> notices;
};

}  // namespace leveret::core::postgresql
