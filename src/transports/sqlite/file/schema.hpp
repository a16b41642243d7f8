/// The content of a database file, and how to open, create and refuse one.
///
/// There is a table for each state, so that no query reads rows in another state. A message is a row of `body` (its
/// bytes, which never move) and a small row in `ready`, `delayed` or `leased`, which moves:
///
///     publish    body + ready | delayed
///     due        delayed -> ready, at the end
///     lease      ready -> leased
///     release    leased -> ready, at its old place (seq)
///     settle     leased and body are deleted
///
///     state      one row: seq, the counter for places, message keys, results and owners; a number is never reused.
///                A process reserves many numbers, and uses them until the row shows that another one has reserved some
///     queue      name and counts. Every transaction that changes a count updates it, so statistics read a single row
///     ready      (queue, seq): the queue's order
///     delayed    (due, msg)
///     leased     (owner, msg): `lease` is the fencing token, which a settlement must name. It comes from the counter,
///                and is greater than the `n` of exactly the earlier cancellations. Earlier releases choose it at
///                random
///     body       msg; `id` is unique in its queue while the message exists, so sending it again has no effect
///     result     n; by reply address in order of n, by message id, and by `expires`. Records are here too
///     dead       n; by queue in order of n, and by job id
///     owner      a transport with leases: how other transports see whether it is alive (bell.hpp)
///     consumer   the subscriptions of an owner
///     cancelled  n; ids of jobs that end as cancelled when a worker or a command finds them
///     report     kind and id: the latest report of each worker and job, and receipts (offers.hpp)
///     once       n; by key: the job that has it (claim.hpp). If this file is the store next to a broker, the values
///                that the broker's clients keep there
///     fact       revision; by name: the fact (fact_store.hpp), or that it was removed (1). The row without a name (2)
///                has the revision up to which removed facts are forgotten
///     leader     role: the slot (bell.hpp) of the transport that leads in it
///
/// gate_schema.hpp has the tables of gates.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/location.hpp"

namespace leveret::core::sqlite {

inline constexpr std::int64_t kApplicationId = 0x4c767274;  // "Lvrt"
inline constexpr std::int64_t kSchemaVersion = 5;
/// For new files. docs/adr/0024 has the costs and benefits.
inline constexpr std::size_t kPageSize = 8192;

/// The statements that run for every message or wake-up. `store` prepares them under these names.
namespace sql {
inline constexpr const char* kLoadState = "SELECT seq, result_bytes FROM state WHERE one = 1";
inline constexpr const char* kSaveState = "UPDATE state SET seq = ?1, result_bytes = ?2 WHERE one = 1";
inline constexpr const char* kFindQueue = "SELECT queue FROM queue WHERE name = ?1";
inline constexpr const char* kAddQueue = "INSERT INTO queue(name) VALUES(?1)";
inline constexpr const char* kCount =
    "UPDATE queue SET ready = ready + ?2, ready_jobs = ready_jobs + ?3, delayed = delayed + ?4, "
    "running = running + ?5, dead = dead + ?6 WHERE queue = ?1";
inline constexpr const char* kAddBody =
    "INSERT INTO body(msg, queue, id, reply, priority, due, jobs, headers, data) "
    "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9) ON CONFLICT(id, queue) DO NOTHING";
inline constexpr const char* kAddReady =
    "INSERT INTO ready(queue, seq, msg, jobs, bytes, returns) VALUES(?1, ?2, ?3, ?4, ?5, ?6)";
inline constexpr const char* kAddDelayed =
    "INSERT INTO delayed(due, msg, queue, jobs, bytes) VALUES(?1, ?2, ?3, ?4, ?5)";
inline constexpr const char* kFirstDue = "SELECT due FROM delayed ORDER BY due LIMIT 1";
inline constexpr const char* kDue =
    "SELECT due, msg, queue, jobs, bytes FROM delayed WHERE due <= ?1 ORDER BY due, msg LIMIT ?2";
inline constexpr const char* kDropDelayed = "DELETE FROM delayed WHERE due = ?1 AND msg = ?2";
inline constexpr const char* kFirstReady = "SELECT queue FROM ready WHERE queue >= ?1 ORDER BY queue LIMIT 1";
inline constexpr const char* kRunning = "SELECT running FROM queue WHERE queue = ?1";
inline constexpr const char* kReady =
    "SELECT seq, msg, jobs, bytes, returns FROM ready WHERE queue = ?1 ORDER BY seq LIMIT ?2";
inline constexpr const char* kDropReady = "DELETE FROM ready WHERE queue = ?1 AND seq <= ?2";
inline constexpr const char* kAddLease =
    "INSERT INTO leased(owner, msg, lease, queue, seq, jobs, bytes, returns) VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
inline constexpr const char* kHasLease = "SELECT 1 FROM leased WHERE owner = ?1 AND msg = ?2 AND lease = ?3";
inline constexpr const char* kDropLease = "DELETE FROM leased WHERE owner = ?1 AND msg = ?2 AND lease = ?3";
inline constexpr const char* kLeasesOf =
    "SELECT msg, queue, seq, jobs, bytes, returns FROM leased WHERE owner = ?1 ORDER BY msg LIMIT ?2";
inline constexpr const char* kDropLeaseOf = "DELETE FROM leased WHERE owner = ?1 AND msg = ?2";
inline constexpr const char* kDropBody = "DELETE FROM body WHERE msg = ?1";
inline constexpr const char* kBody =
    "SELECT id, reply, priority, due, jobs, headers, length(data) FROM body WHERE msg = ?1";
inline constexpr const char* kAddResult =
    "INSERT INTO result(n, reply, id, first_line, last_line, expires, data) VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7)";
inline constexpr const char* kResultsFor =
    "SELECT n, id, first_line, last_line, data FROM result WHERE reply = ?1 AND n > ?2 ORDER BY n LIMIT ?3";
inline constexpr const char* kResultsOf =
    "SELECT reply, id, first_line, last_line, data FROM result WHERE id = ?1 ORDER BY n";
inline constexpr const char* kExpiredResults = "SELECT n, length(data) FROM result WHERE expires <= ?1 LIMIT ?2";
inline constexpr const char* kDropResult = "DELETE FROM result WHERE n = ?1";
inline constexpr const char* kAddDead = "INSERT INTO dead(n, queue, id, record) VALUES(?1, ?2, ?3, ?4)";
inline constexpr const char* kDead = "SELECT n, id, record FROM dead WHERE queue = ?1 AND n > ?2 ORDER BY n LIMIT ?3";
// The plus keeps SQLite from the index of queues.
inline constexpr const char* kDeadWithId = "SELECT n, record FROM dead WHERE id = ?2 AND +queue = ?1";
inline constexpr const char* kOldestDead = "SELECT n FROM dead WHERE queue = ?1 ORDER BY n LIMIT ?2";
inline constexpr const char* kDropDead = "DELETE FROM dead WHERE n = ?1";
inline constexpr const char* kReadyUpTo =
    "SELECT seq, msg, jobs FROM ready WHERE queue = ?1 AND seq <= ?2 ORDER BY seq LIMIT ?3";
inline constexpr const char* kDelayedAfter =
    "SELECT due, msg, queue FROM delayed WHERE (due, msg) > (?1, ?2) ORDER BY due, msg LIMIT ?3";
inline constexpr const char* kAddOwner =
    "INSERT INTO owner(owner, pid, boot, bell, slot, nonce, lease_ms, name) VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
inline constexpr const char* kMoveOwner = "UPDATE owner SET bell = ?2, slot = ?3, nonce = ?4 WHERE owner = ?1";
inline constexpr const char* kHasOwner = "SELECT 1 FROM owner WHERE owner = ?1";
inline constexpr const char* kDropOwner = "DELETE FROM owner WHERE owner = ?1";
inline constexpr const char* kOwners = "SELECT owner, boot, bell, slot, nonce, lease_ms FROM owner";
inline constexpr const char* kSetConsumer =
    "INSERT INTO consumer(owner, queue, count) VALUES(?1, ?2, ?3) ON CONFLICT(owner, queue) DO UPDATE SET count = ?3";
inline constexpr const char* kDropConsumer = "DELETE FROM consumer WHERE owner = ?1 AND queue = ?2";
inline constexpr const char* kDropConsumersOf = "DELETE FROM consumer WHERE owner = ?1";
inline constexpr const char* kConsumers =
    "SELECT c.queue, c.count, o.boot, o.bell, o.slot, o.nonce FROM owner o CROSS JOIN consumer c "
    "ON c.owner = o.owner AND c.queue BETWEEN ?1 AND ?2";
inline constexpr const char* kQueues =
    "SELECT queue, name, ready, ready_jobs, delayed, running, dead FROM queue ORDER BY name";
inline constexpr const char* kOneQueue =
    "SELECT queue, name, ready, ready_jobs, delayed, running, dead FROM queue WHERE name = ?1";
inline constexpr const char* kHeldJobs = "SELECT queue, sum(jobs) FROM leased WHERE queue BETWEEN ?1 AND ?2 GROUP BY 1";
inline constexpr const char* kDueJobs = "SELECT queue, jobs FROM delayed WHERE due <= ?1";
// Beyond one for each message.
inline constexpr const char* kMoreDelayedJobs =
    "SELECT queue, sum(jobs - 1) FROM delayed WHERE queue BETWEEN ?1 AND ?2 AND jobs > 1 GROUP BY 1";
inline constexpr const char* kWhereIs = "SELECT msg, queue, jobs, reply, due FROM body WHERE id = ?1";
inline constexpr const char* kIsLeased = "SELECT 1 FROM leased WHERE msg = ?1";
// A random token is almost never so small.
inline constexpr const char* kCountedLease =
    "SELECT lease FROM leased WHERE msg = ?1 AND lease <= (SELECT seq FROM state WHERE one = 1)";
inline constexpr const char* kReadyPlace = "SELECT seq FROM ready WHERE queue = ?1 AND seq = ?2 AND msg = ?2";
inline constexpr const char* kHolderOf =
    "SELECT o.pid, o.boot, o.bell, o.slot, o.nonce FROM leased l JOIN owner o USING(owner) WHERE l.msg = ?1";
inline constexpr const char* kJobsBefore =
    "SELECT coalesce(sum(jobs), 0), count(*) FROM "
    "(SELECT jobs FROM ready WHERE queue = ?1 AND seq < ?2 ORDER BY seq DESC LIMIT ?3)";
inline constexpr const char* kJobsFrom =
    "SELECT coalesce(sum(jobs), 0), count(*) FROM "
    "(SELECT jobs FROM ready WHERE queue = ?1 AND seq >= ?2 ORDER BY seq LIMIT ?3)";
inline constexpr const char* kReadyJobs = "SELECT ready_jobs FROM queue WHERE queue = ?1";
inline constexpr const char* kReadySearch = "SELECT seq FROM ready WHERE queue = ?1 AND msg = ?2";
inline constexpr const char* kDropOneReady = "DELETE FROM ready WHERE queue = ?1 AND seq = ?2";
inline constexpr const char* kAddCancelled =
    "INSERT INTO cancelled(n, id, expires, terminate) VALUES(?1, ?2, ?3, ?4) ON CONFLICT(id) DO UPDATE "
    "SET expires = max(expires, ?3), terminate = max(terminate, ?4), n = ?1";
inline constexpr const char* kCancelledAfter =
    "SELECT n, id, terminate, expires FROM cancelled WHERE n > ?1 ORDER BY n LIMIT ?2";
inline constexpr const char* kLastCancelled = "SELECT coalesce(max(n), 0) FROM cancelled";
inline constexpr const char* kCancelledUntil = "SELECT expires FROM cancelled WHERE id = ?1";
inline constexpr const char* kSetReport =
    "INSERT INTO report(kind, id, time, expires, body) VALUES(?1, ?2, ?3, ?4, ?5) "
    "ON CONFLICT(kind, id) DO UPDATE SET time = ?3, expires = ?4, body = ?5";
inline constexpr const char* kReports =
    "SELECT id, time, body FROM report WHERE kind = ?1 AND expires > ?2 ORDER BY id";
inline constexpr const char* kOneReport =
    "SELECT id, time, body FROM report WHERE kind = ?1 AND id = ?3 AND expires > ?2";
inline constexpr const char* kReadyAfter =
    "SELECT seq, msg, bytes FROM ready WHERE queue = ?1 AND seq > ?2 ORDER BY seq LIMIT ?3";
inline constexpr const char* kDelayedOf =
    "SELECT due, msg, bytes FROM delayed WHERE queue = ?1 AND (due, msg) > (?2, ?3) AND due <> ?4 ORDER BY due, msg";
inline constexpr const char* kLeasedAfter =
    "SELECT seq, msg, bytes FROM leased WHERE queue = ?1 AND seq > ?2 ORDER BY seq LIMIT ?3";
inline constexpr const char* kHolder = "SELECT value FROM once WHERE key = ?1 AND expires > ?2";
inline constexpr const char* kAddClaim =
    "INSERT INTO once(n, key, value, expires) VALUES(?1, ?2, ?3, ?4) "
    "ON CONFLICT(key) DO UPDATE SET value = ?3, expires = ?4";
inline constexpr const char* kChangeClaim = "UPDATE once SET value = ?2 WHERE key = ?1";
inline constexpr const char* kDropClaim = "DELETE FROM once WHERE key = ?1 AND value = ?2";
// The other two values are those of a store next to a broker: see store_claims.hpp.
inline constexpr const char* kDropClaimOfJob =
    "DELETE FROM once WHERE key = ?1 AND (value = ?2 OR value = '!' || ?2 OR instr(value, '?' || ?2 || ' ') = 1)";
inline constexpr const char* kTrimClaims =
    "DELETE FROM once WHERE n IN (SELECT n FROM once WHERE expires <= ?1 LIMIT 2)";
inline constexpr const char* kSetFact =
    "INSERT OR REPLACE INTO fact(revision, name, value, removed) VALUES(?1, ?2, ?3, ?4)";
inline constexpr const char* kHasFact = "SELECT 1 FROM fact WHERE name = ?1 AND removed = 0";
inline constexpr const char* kFactsAfter =
    "SELECT revision, name, value, removed FROM fact WHERE revision > ?1 ORDER BY revision";
inline constexpr const char* kLastFact = "SELECT revision FROM fact ORDER BY revision DESC LIMIT 1";
inline constexpr const char* kForgottenFact = "SELECT revision FROM fact WHERE name = ''";
inline constexpr const char* kRemovedFact =
    "SELECT revision FROM fact WHERE removed = 1 ORDER BY revision DESC LIMIT 1 OFFSET ?1";
inline constexpr const char* kForgetFacts = "DELETE FROM fact WHERE removed = 1 AND revision < ?1";
inline constexpr const char* kLeader = "SELECT bell, slot, nonce FROM leader WHERE role = ?1";
inline constexpr const char* kSetLeader =
    "INSERT OR REPLACE INTO leader(role, bell, slot, nonce) VALUES(?1, ?2, ?3, ?4)";
inline constexpr const char* kDropLeader =
    "DELETE FROM leader WHERE role = ?1 AND bell = ?2 AND slot = ?3 AND nonce = ?4";
inline constexpr const char* kHeaders = "SELECT headers FROM body WHERE msg = ?1 AND length(headers) > 0";
inline constexpr const char* kQueueName = "SELECT name FROM queue WHERE queue = ?1";
}  // namespace sql

/// Opens the file, and creates or checks its schema. Waits for other processes that do the same, at most `patience_ms`.
/// Throws storage_failed, or broker_unavailable if the file stays locked.
[[nodiscard]] connection open_database(const location& at, int patience_ms);
/// Opens another connection to the same file, for checkpoints.
[[nodiscard]] connection open_second(const location& at);

/// The query plan (EXPLAIN QUERY PLAN) of each statement above, on an empty database at `path`: name and plan. A test
/// checks that none of them scans a table.
[[nodiscard]] std::vector<std::pair<std::string, std::string>> query_plans(const std::string& path);

/// The error text for a damaged file.
[[nodiscard]] std::string corrupt_text(const std::string& path, const std::string& detail);

}  // namespace leveret::core::sqlite
