/// If a machine vanishes within a request, its process on the server keeps the request's locks. That process counts as
/// active, so no timeout of the server ends it. docs/adr/0076-requests-share-round-trips.md has the reasons.
#pragma once

#include <chrono>
#include <string>

#include "transports/postgresql/client/connection.hpp"

namespace leveret::core::postgresql {

/// The upper half of a shared advisory lock, whose lower half stands for the schema. No owner's lock is so high.
inline constexpr const char* kClientLock = "1818588773";

/// Runs statements that a hosted server may forbid. Throws connection_lost, like the next two.
inline void run_if_allowed(connection& db, const std::string& sql) {
  try {
    db.script(sql);
  } catch (const sql_error&) {  // NOLINT(bugprone-empty-catch): the transport works without them
  }
}

/// Tells the server's process from those of applications, and lets it probe this machine. Not through a pooler.
inline void mark_as_client(connection& db, const std::string& schema) {
  run_if_allowed(
      db, std::string("SELECT pg_try_advisory_lock_shared((") + kClientLock + "::bigint << 32) + hashtext('" + schema +
              "')::oid::bigint); "
              "SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3");
}

/// Ends the marked processes that wait for their clients, with locks of a statement that is older than `silence`.
inline void end_lost_clients(connection& db, const std::string& schema, std::chrono::milliseconds silence) {
  // A process belongs to the role that has logged in. Those of other roles come last, because they may raise an error.
  // The advisory locks of transactions have two keys, or a negative one.
  run_if_allowed(db,
                 "SET LOCAL ROLE NONE; SELECT pg_terminate_backend(pid) FROM pg_stat_activity a "
                 "WHERE datname = current_database() AND xact_start IS NOT NULL AND wait_event_type = 'Client' "
                 "AND state_change < now() - interval '" +
                     std::to_string(silence.count()) +
                     " ms' "
                     "AND (SELECT bool_or(objsubid = 1 AND classid = " +
                     kClientLock + " AND objid = hashtext('" + schema +
                     "')::oid) "
                     "AND (a.backend_xid IS NOT NULL OR bool_or(objsubid = 2 OR classid::int < 0)) "
                     "FROM pg_locks l WHERE l.pid = a.pid AND locktype = 'advisory') ORDER BY usename <> session_user");
}

}  // namespace leveret::core::postgresql
