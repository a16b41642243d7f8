/// What a worker logs about its server when it has connected.
#pragma once

#include <string>

#include "transports/clock_skew.hpp"
#include "transports/postgresql/client/schema.hpp"
#include "transports/postgresql/client/session.hpp"

namespace leveret::core::postgresql {

/// Needs `lim.warn`. Throws connection_lost.
inline void warn_of_server(session& db, const address& to, bool is_first, loop& l, const transport_limits& lim) {
  const auto warn = [&](const char* event, const std::string& text) {
    l.post([log = lim.warn, event, text] { log(event, text); });
  };
  const unix_ms ahead = l.wall() - db.now();
  if (ahead > kMaxClockSkew || ahead < -kMaxClockSkew) warn("clock_skew", clock_skew_text(ahead > 0, to.shown));
  if (!is_first) return;
  try {
    for (const row& each : db.raw().script(publications_query(to.schema))) warn("tables_published", each.text(0));
  } catch (const sql_error&) {  // NOLINT(bugprone-empty-catch): hosted servers may hide that catalog
  }
}

}  // namespace leveret::core::postgresql
