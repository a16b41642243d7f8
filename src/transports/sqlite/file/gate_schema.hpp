/// The tables of gates (gates/rows.hpp). They are not part of any schema version: the first change of a gate creates
/// them, and programs that do not know them take a parked message for a delayed one.
///
///     gate          by name, by job and owner, and by `expires` (0: never). It counts its entries, permits and waiting
///                   messages. While its rows are removed in steps, its name is a space and its key
///     entry         n; by gate and key
///     permit        n; held ones by gate and ticket; resting ones have no ticket, and are in order of `rests_until`
///     parked        msg, which is also the order of parking. A row counts only while `due` is ahead and `delayed` has
///                   the message. So delayed messages become due without a look at this table
///     parked_count  queue: its rows of `parked`
///     staged        n; by group and number
///
/// Some columns hold several facts: see gates/stored_form.hpp.
///
/// `recover` knows the rows of a lost page by the types of their columns, also in older programs. So no table or index
/// here has the types of another one in salvage.cpp, and for that reason some names are stored as BLOB.
#pragma once

#include "base/wall_clock.hpp"
#include "gates/stored_form.hpp"

/// `kStoredNever` for statements. SQLite uses a partial index only if the statement has its condition as text.
#define LEVERET_NEVER "7258118399999"
#define LEVERET_GATES \
  "SELECT gate, name, job, owner, expires, entries, failed, sealed, most, held, resting, waiting FROM gate "
#define LEVERET_PARKED                                                                                        \
  "SELECT p.msg, p.queue, p.due, p.job, p.since, p.gate, p.entries, p.from_key, p.to_key, p.ticket, d.jobs, " \
  "d.bytes, d.msg IS NOT NULL FROM parked p LEFT JOIN delayed d ON d.due = p.due AND d.msg = p.msg "

namespace leveret::core::sqlite {

/// What `delayed` and `parked` have instead of kNeverDue: the end of the year 2199. With a later time, the timer of an
/// older worker overflows, and the worker never sleeps.
inline constexpr unix_ms kStoredNever = 7'258'118'399'999;

namespace sql {
inline constexpr const char* kGateSchema = R"(
CREATE TABLE gate(
  gate INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, job TEXT NOT NULL, owner TEXT NOT NULL,
  expires INTEGER NOT NULL, entries INTEGER NOT NULL, failed INTEGER NOT NULL, sealed INTEGER NOT NULL,
  most INTEGER NOT NULL, held INTEGER NOT NULL, resting INTEGER NOT NULL, waiting INTEGER NOT NULL) STRICT;
CREATE INDEX gate_by_job ON gate(job, owner);
CREATE INDEX gate_by_expires ON gate(expires) WHERE expires > 0;
CREATE TABLE entry(
  n INTEGER PRIMARY KEY, gate INTEGER NOT NULL, key BLOB NOT NULL, failed INTEGER NOT NULL, time INTEGER NOT NULL,
  value BLOB NOT NULL, UNIQUE(gate, key)) STRICT;
CREATE TABLE permit(
  n INTEGER PRIMARY KEY, gate INTEGER NOT NULL, rests_until INTEGER NOT NULL, since INTEGER NOT NULL,
  ticket TEXT NOT NULL, job TEXT NOT NULL, queue TEXT NOT NULL) STRICT;
CREATE UNIQUE INDEX permit_held ON permit(gate, ticket) WHERE ticket <> '';
CREATE INDEX permit_resting ON permit(gate, rests_until) WHERE ticket = '';
CREATE TABLE parked(
  msg INTEGER PRIMARY KEY, queue INTEGER NOT NULL, due INTEGER NOT NULL, job TEXT NOT NULL, since INTEGER NOT NULL,
  gate BLOB NOT NULL, entries INTEGER NOT NULL, from_key BLOB NOT NULL, to_key BLOB NOT NULL, ticket TEXT NOT NULL)
  STRICT;
CREATE INDEX parked_by_queue ON parked(queue);
CREATE INDEX parked_by_job ON parked(job);
CREATE INDEX parked_by_gate ON parked(gate, due);
CREATE INDEX parked_by_due ON parked(due) WHERE due < )" LEVERET_NEVER R"(;
CREATE TABLE parked_count(queue INTEGER PRIMARY KEY, count INTEGER NOT NULL) STRICT;
CREATE TABLE staged(
  n INTEGER PRIMARY KEY, of_group BLOB NOT NULL, number INTEGER NOT NULL, expires INTEGER NOT NULL,
  queue TEXT NOT NULL, id TEXT NOT NULL, reply TEXT NOT NULL, priority INTEGER NOT NULL, due INTEGER NOT NULL,
  jobs INTEGER NOT NULL, headers BLOB NOT NULL, data BLOB NOT NULL, UNIQUE(of_group, number)) STRICT;
CREATE INDEX staged_by_expires ON staged(expires);
)";
/// Files of earlier releases have the tables without them.
inline constexpr const char* kWaitingIndexes =
    "CREATE INDEX IF NOT EXISTS parked_ahead ON parked(gate, due, entries) WHERE " LEVERET_IS_AHEAD
    " AND ticket <> '';"
    "CREATE INDEX IF NOT EXISTS parked_by_priority ON parked(gate, " LEVERET_PRIORITY_COLUMN
    ", due) WHERE ticket <> ''";
inline constexpr const char* kHasGates = "SELECT 1 FROM sqlite_schema WHERE name = 'gate'";

inline constexpr const char* kGate = LEVERET_GATES "WHERE name = ?1";
inline constexpr const char* kGatesOfJob = LEVERET_GATES "WHERE job = ?1";
inline constexpr const char* kGatesFrom = LEVERET_GATES "WHERE name >= ?1 ORDER BY name";
inline constexpr const char* kExpiredGate =
    LEVERET_GATES "WHERE expires > 0 AND expires <= ?1 ORDER BY expires LIMIT 1";
inline constexpr const char* kSaveGate =
    "INSERT INTO gate(gate, name, job, owner, expires, entries, failed, sealed, most, held, resting, waiting) "
    "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12) ON CONFLICT(gate) DO UPDATE SET "
    "expires = ?5, entries = ?6, failed = ?7, sealed = ?8, most = ?9, held = ?10, resting = ?11, waiting = ?12";
inline constexpr const char* kHideGate = "UPDATE gate SET name = ' ' || gate, job = '' WHERE gate = ?1";
inline constexpr const char* kHideOwned =
    "UPDATE gate SET name = ' ' || gate, job = '', owner = '', expires = ?3 WHERE job = ?1 AND owner = ?2";
inline constexpr const char* kDropGate = "DELETE FROM gate WHERE gate = ?1";

inline constexpr const char* kAddEntry =
    "INSERT INTO entry(n, gate, key, failed, time, value) VALUES(?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO NOTHING";
inline constexpr const char* kReplaceEntry =
    "UPDATE entry SET failed = ?3, time = ?4, value = ?5 WHERE gate = ?1 AND key = ?2";
inline constexpr const char* kEntry = "SELECT key, failed, time, value FROM entry WHERE gate = ?1 AND key = ?2";
inline constexpr const char* kEntriesFrom =
    "SELECT key, failed, time, value FROM entry WHERE gate = ?1 AND key >= ?2 ORDER BY key";
inline constexpr const char* kHasEntry = "SELECT 1 FROM entry WHERE gate = ?1 AND key >= ?2 AND key < ?3";
inline constexpr const char* kEntrySizes = "SELECT n, length(value) FROM entry WHERE gate = ?1";
inline constexpr const char* kDropEntryByKey = "DELETE FROM entry WHERE gate = ?1 AND key = ?2";
inline constexpr const char* kDropEntry = "DELETE FROM entry WHERE n = ?1";

inline constexpr const char* kAddPermit =
    "INSERT INTO permit(n, gate, rests_until, since, ticket, job, queue) "
    "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7) ON CONFLICT DO NOTHING";
inline constexpr const char* kHeldPermit =
    "SELECT n, rests_until, job, queue, since FROM permit WHERE gate = ?1 AND ticket = ?2 AND ticket <> ''";
inline constexpr const char* kRestingPermits =
    "SELECT n, 0, rests_until FROM permit WHERE gate = ?1 AND ticket = '' ORDER BY rests_until";
inline constexpr const char* kRestsAfter =
    "SELECT n, rests_until, queue FROM permit WHERE gate = ?1 AND ticket = '' AND rests_until >= ?2 "
    "AND (rests_until > ?2 OR n > ?3) ORDER BY rests_until, n";
inline constexpr const char* kSetPermits = "UPDATE permit SET queue = ?2 WHERE n = ?1";
inline constexpr const char* kHasHolder = "SELECT 1 FROM permit WHERE gate = ?1 AND ticket <> ''";
inline constexpr const char* kLastRest =
    "SELECT rests_until FROM permit WHERE gate = ?1 AND ticket = '' ORDER BY rests_until DESC LIMIT 1";
inline constexpr const char* kPermitHolders =
    "SELECT ticket, job, queue, since FROM permit WHERE gate = ?1 AND ticket <> '' ORDER BY since, ticket LIMIT ?2";
inline constexpr const char* kCountHolders =
    "SELECT sum(since <= ?2), sum(since > ?2) FROM permit WHERE gate = ?1 AND ticket <> ''";
inline constexpr const char* kDropPermit = "DELETE FROM permit WHERE n = ?1";

inline constexpr const char* kAddParked =
    "INSERT INTO parked(msg, queue, due, job, since, gate, entries, from_key, to_key, ticket) "
    "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
inline constexpr const char* kParkedAfter = LEVERET_PARKED "WHERE p.msg > ?1 ORDER BY p.msg";
inline constexpr const char* kParkedIn = LEVERET_PARKED "WHERE p.queue = ?1 AND p.msg > ?2 ORDER BY p.msg";
inline constexpr const char* kParkedJob = LEVERET_PARKED "WHERE p.job = ?1 ORDER BY p.msg";
inline constexpr const char* kParkedAt = LEVERET_PARKED "WHERE p.gate = ?1 AND p.due > ?2 AND p.ticket = ''";
inline constexpr const char* kOldestWaiting =
    LEVERET_PARKED "WHERE p.gate = ?1 AND p." LEVERET_PRIORITY_COLUMN " = ?2 AND p.due = " LEVERET_NEVER
                   " AND p.ticket <> '' ORDER BY p.msg LIMIT 1";
inline constexpr const char* kPlannedAt = LEVERET_PARKED "WHERE p.gate = ?1 AND p.due > ?2 AND p.due < " LEVERET_NEVER;
inline constexpr const char* kOldestAhead =
    LEVERET_PARKED "WHERE p.gate = ?1 AND p.due = " LEVERET_NEVER " AND p." LEVERET_IS_AHEAD
                   " AND p.ticket <> '' ORDER BY p.msg LIMIT 1";
inline constexpr const char* kOldestWaitingId =
    "SELECT b.id FROM parked p CROSS JOIN body b ON b.msg = p.msg WHERE p.gate = ?1 AND p.due = " LEVERET_NEVER
    " ORDER BY p.msg LIMIT 1";
inline constexpr const char* kFirstPlannedId =
    "SELECT b.id FROM parked p CROSS JOIN body b ON b.msg = p.msg WHERE p.gate = ?1 AND p.due > ?2 AND "
    "p.due < " LEVERET_NEVER " ORDER BY p.due, p.msg LIMIT 1";
inline constexpr const char* kHasParked = "SELECT 1 FROM parked WHERE gate = ?1 AND due > ?2";
inline constexpr const char* kParkedFrom = "SELECT gate, msg FROM parked WHERE gate >= ?1 AND +due > ?2 ORDER BY gate";
inline constexpr const char* kMostParked =
    "SELECT gate FROM parked WHERE gate >= ?1 AND gate < ?2 AND +due > ?3 GROUP BY gate "
    "HAVING substr(gate, 1, length(?5)) <> ?5 ORDER BY count(*) DESC, min(msg) LIMIT ?4";
inline constexpr const char* kMessageId = "SELECT id FROM body WHERE msg = ?1";
inline constexpr const char* kWaitingAt =
    "SELECT msg, entries, from_key, to_key FROM parked WHERE gate = ?1 AND due = " LEVERET_NEVER
    " ORDER BY msg LIMIT ?2";
inline constexpr const char* kIsParked = "SELECT 1 FROM parked WHERE msg = ?1 AND due > ?2";
inline constexpr const char* kStaleParked = "SELECT msg, queue FROM parked WHERE due <= ?1 AND due < " LEVERET_NEVER;
inline constexpr const char* kSetParkedDue = "UPDATE parked SET due = ?2 WHERE msg = ?1";
inline constexpr const char* kSetBodyDue = "UPDATE body SET due = ?2 WHERE msg = ?1";
inline constexpr const char* kDropParked = "DELETE FROM parked WHERE msg = ?1";
inline constexpr const char* kCountParked =
    "INSERT INTO parked_count(queue, count) VALUES(?1, ?2) ON CONFLICT(queue) DO UPDATE SET count = count + ?2";
inline constexpr const char* kParkedCounts = "SELECT queue, count FROM parked_count WHERE queue BETWEEN ?1 AND ?2";

inline constexpr const char* kAddStaged =
    "INSERT INTO staged(n, of_group, number, expires, queue, id, reply, priority, due, jobs, headers, data) "
    "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12) ON CONFLICT DO NOTHING";
inline constexpr const char* kStagedOf =
    "SELECT n, length(data), headers FROM staged WHERE of_group = ?1 ORDER BY number";
inline constexpr const char* kStagedMessage =
    "SELECT queue, id, reply, priority, due, jobs, headers, data FROM staged WHERE n = ?1";
inline constexpr const char* kExpiredStaged = "SELECT n, length(data) FROM staged WHERE expires <= ?1";
inline constexpr const char* kDropStaged = "DELETE FROM staged WHERE n = ?1";

// The values are those of kDropClaimOfJob.
inline constexpr const char* kExtendClaim =
    "UPDATE once SET expires = max(expires, ?3) WHERE key = ?1 AND "
    "(value = ?2 OR value = '!' || ?2 OR instr(value, '?' || ?2 || ' ') = 1)";
}  // namespace sql

}  // namespace leveret::core::sqlite

#undef LEVERET_NEVER
#undef LEVERET_GATES
#undef LEVERET_PARKED
