#include "transports/sqlite/file/migrations.hpp"

#include <cstdint>
#include <iterator>
#include <string>
#include <string_view>

#include "transports/sqlite/file/schema.hpp"

namespace leveret::core::sqlite {
namespace {

constexpr const char* kSchema1 = R"(
CREATE TABLE state(
  one INTEGER PRIMARY KEY CHECK(one = 1), seq INTEGER NOT NULL, result_bytes INTEGER NOT NULL) STRICT;
INSERT INTO state(one, seq, result_bytes) VALUES(1, 0, 0);
CREATE TABLE queue(
  queue INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, ready INTEGER NOT NULL DEFAULT 0,
  ready_jobs INTEGER NOT NULL DEFAULT 0, delayed INTEGER NOT NULL DEFAULT 0, running INTEGER NOT NULL DEFAULT 0,
  dead INTEGER NOT NULL DEFAULT 0) STRICT;
CREATE TABLE ready(
  queue INTEGER NOT NULL, seq INTEGER NOT NULL, msg INTEGER NOT NULL, jobs INTEGER NOT NULL, bytes INTEGER NOT NULL,
  returns INTEGER NOT NULL, PRIMARY KEY(queue, seq)) STRICT, WITHOUT ROWID;
CREATE TABLE delayed(
  due INTEGER NOT NULL, msg INTEGER NOT NULL, queue INTEGER NOT NULL, jobs INTEGER NOT NULL, bytes INTEGER NOT NULL,
  PRIMARY KEY(due, msg)) STRICT, WITHOUT ROWID;
CREATE TABLE leased(
  owner INTEGER NOT NULL, msg INTEGER NOT NULL, lease INTEGER NOT NULL, queue INTEGER NOT NULL, seq INTEGER NOT NULL,
  jobs INTEGER NOT NULL, bytes INTEGER NOT NULL, returns INTEGER NOT NULL, PRIMARY KEY(owner, msg))
  STRICT, WITHOUT ROWID;
CREATE TABLE body(
  msg INTEGER PRIMARY KEY, queue INTEGER NOT NULL, id TEXT NOT NULL, reply TEXT NOT NULL, priority INTEGER NOT NULL,
  due INTEGER NOT NULL, jobs INTEGER NOT NULL, headers BLOB NOT NULL, data BLOB NOT NULL, UNIQUE(id, queue)) STRICT;
CREATE TABLE result(
  n INTEGER PRIMARY KEY, reply TEXT NOT NULL, id TEXT NOT NULL, first_line INTEGER NOT NULL,
  last_line INTEGER NOT NULL, expires INTEGER NOT NULL, data BLOB NOT NULL) STRICT;
CREATE INDEX result_by_reply ON result(reply);
CREATE INDEX result_by_id ON result(id);
CREATE TABLE dead(n INTEGER PRIMARY KEY, queue INTEGER NOT NULL, id TEXT NOT NULL, record TEXT NOT NULL) STRICT;
CREATE INDEX dead_by_queue ON dead(queue);
CREATE TABLE owner(
  owner INTEGER PRIMARY KEY, pid INTEGER NOT NULL, boot TEXT NOT NULL, bell INTEGER NOT NULL, slot INTEGER NOT NULL,
  nonce INTEGER NOT NULL, lease_ms INTEGER NOT NULL, name TEXT NOT NULL) STRICT;
CREATE TABLE consumer(
  owner INTEGER NOT NULL, queue INTEGER NOT NULL, count INTEGER NOT NULL, PRIMARY KEY(owner, queue))
  STRICT, WITHOUT ROWID;
)";

constexpr const char* kSchema2 = R"(
CREATE TABLE cancelled(n INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, expires INTEGER NOT NULL) STRICT;
CREATE TABLE report(
  kind TEXT NOT NULL, id TEXT NOT NULL, time INTEGER NOT NULL, expires INTEGER NOT NULL, body TEXT NOT NULL,
  PRIMARY KEY(kind, id)) STRICT, WITHOUT ROWID;
)";

constexpr const char* kSchema3 = "ALTER TABLE cancelled ADD COLUMN terminate INTEGER NOT NULL DEFAULT 0";

constexpr const char* kSchema4 = R"(
CREATE TABLE once(
  n INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, value TEXT NOT NULL, expires INTEGER NOT NULL) STRICT;
CREATE INDEX once_by_expires ON once(expires);
)";

constexpr const char* kSchema5 = R"(
CREATE TABLE fact(
  revision INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, value BLOB NOT NULL, removed INTEGER NOT NULL) STRICT;
CREATE INDEX fact_removed ON fact(removed) WHERE removed = 1;
CREATE TABLE leader(
  role TEXT PRIMARY KEY, bell INTEGER NOT NULL, slot INTEGER NOT NULL, nonce INTEGER NOT NULL) STRICT, WITHOUT ROWID;
)";

constexpr const char* kSchema6 =
    "CREATE TABLE IF NOT EXISTS migration(number INTEGER PRIMARY KEY, name TEXT NOT NULL) STRICT";

struct migration {
  std::int64_t number;
  std::string_view name;
  const char* sql;
};
constexpr migration kMigrations[] = {
    {1, "tables", kSchema1},           {2, "cancellations and reports", kSchema2}, {3, "terminate", kSchema3},
    {4, "idempotency keys", kSchema4}, {5, "facts and leaders", kSchema5},         {6, "list of migrations", kSchema6},
};
constexpr auto kLastMigration = static_cast<std::int64_t>(std::size(kMigrations));

struct later_index {
  const char* name;
  const char* on;
};
/// Programs that do not know these indexes keep them up to date, and queries work without them.
constexpr later_index kLaterIndexes[] = {
    // Only one column, because `recover` would take the rows of an index (id, queue) for ids of messages.
    {"dead_by_id", "dead(id)"},
    {"result_by_expires", "result(expires)"},
    {"delayed_batches", "delayed(queue, jobs) WHERE jobs > 1"},
};
constexpr int kAdditivePatienceMs = 100;

bool is_in_schema(connection& db, std::string_view name) {
  return statement(db, "SELECT 1 FROM sqlite_schema WHERE name = ?1").query(name).next();
}

std::int64_t last_migration(connection& db) {
  const std::int64_t version = db.integer("PRAGMA user_version");
  if (version < kSchemaVersion || !is_in_schema(db, "migration")) return version;
  const std::int64_t listed = db.integer("SELECT coalesce(max(number), 0) FROM migration");
  return listed > version ? listed : version;
}

/// In a transaction. Another process may have been faster.
void migrate_to(connection& db, std::int64_t last) {
  const std::int64_t done = last_migration(db);
  for (const migration& each : kMigrations) {
    if (each.number > done && each.number <= last) db.execute(each.sql);
  }
  if (done < kSchemaVersion) db.execute(("PRAGMA user_version = " + std::to_string(kSchemaVersion)).c_str());
  if (last < kLastMigration) return;
  statement list(db, "INSERT OR IGNORE INTO migration(number, name) VALUES(?1, ?2)");
  for (const migration& each : kMigrations) list.run(each.number, each.name);
}

void commit_migrations_to(connection& db, std::int64_t last) {
  db.execute("BEGIN IMMEDIATE");
  migrate_to(db, last);
  db.execute("COMMIT");
}

void add_indexes(connection& db) {
  for (const later_index& each : kLaterIndexes) {
    if (is_in_schema(db, each.name)) continue;
    db.execute((std::string("CREATE INDEX IF NOT EXISTS ") + each.name + " ON " + each.on).c_str());
  }
}

}  // namespace

void create_tables(connection& db) {
  migrate_to(db, kLastMigration);
  add_indexes(db);
}

void run_needed_migrations(connection& db) {
  if (db.integer("PRAGMA user_version") < kSchemaVersion) commit_migrations_to(db, kSchemaVersion);
}

void try_additive_migrations(connection& db) {
  const std::int64_t checkpoint_pages = db.integer("PRAGMA wal_autocheckpoint");
  db.execute("PRAGMA wal_autocheckpoint = 0");  // see store::try_checkpoint
  db.busy_timeout(kAdditivePatienceMs);
  try {
    if (last_migration(db) < kLastMigration) commit_migrations_to(db, kLastMigration);
    add_indexes(db);
  } catch (const database_error&) {
    if (db.in_transaction()) db.execute("ROLLBACK");
  }
  db.execute(("PRAGMA wal_autocheckpoint = " + std::to_string(checkpoint_pages)).c_str());
}

}  // namespace leveret::core::sqlite
