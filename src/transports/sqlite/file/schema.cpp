#include "transports/sqlite/file/schema.hpp"

#include <chrono>
#include <leveret/error.hpp>
#include <thread>

#include "gates/commands.hpp"
#include "message/claim.hpp"
#include "transports/sqlite/file/bell.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/file/migrations.hpp"

namespace leveret::core::sqlite {

namespace {

struct named_sql {
  const char* name;
  const char* text;
};
constexpr named_sql kHot[] = {
    {"load state", sql::kLoadState},
    {"save state", sql::kSaveState},
    {"find queue", sql::kFindQueue},
    {"count", sql::kCount},
    {"add body", sql::kAddBody},
    {"add ready", sql::kAddReady},
    {"add delayed", sql::kAddDelayed},
    {"first due", sql::kFirstDue},
    {"due", sql::kDue},
    {"drop delayed", sql::kDropDelayed},
    {"first ready", sql::kFirstReady},
    {"running", sql::kRunning},
    {"ready", sql::kReady},
    {"drop ready", sql::kDropReady},
    {"add lease", sql::kAddLease},
    {"has lease", sql::kHasLease},
    {"drop lease", sql::kDropLease},
    {"leases of an owner", sql::kLeasesOf},
    {"drop lease of an owner", sql::kDropLeaseOf},
    {"drop body", sql::kDropBody},
    {"body", sql::kBody},
    {"add result", sql::kAddResult},
    {"results for a reply", sql::kResultsFor},
    {"results of a message", sql::kResultsOf},
    {"expired results", sql::kExpiredResults},
    {"drop result", sql::kDropResult},
    {"add dead", sql::kAddDead},
    {"dead", sql::kDead},
    {"dead with an id", sql::kDeadWithId},
    {"oldest dead", sql::kOldestDead},
    {"drop dead", sql::kDropDead},
    {"ready up to", sql::kReadyUpTo},
    {"delayed after", sql::kDelayedAfter},
    {"has owner", sql::kHasOwner},
    {"drop owner", sql::kDropOwner},
    {"one queue", sql::kOneQueue},
    {"more delayed jobs", sql::kMoreDelayedJobs},
    {"where is", sql::kWhereIs},
    {"add cancelled", sql::kAddCancelled},
    {"cancelled after", sql::kCancelledAfter},
    {"set report", sql::kSetReport},
    {"one report", sql::kOneReport},
    {"reports", sql::kReports},
    {"holder", sql::kHolder},
    {"add claim", sql::kAddClaim},
    {"change claim", sql::kChangeClaim},
    {"drop claim", sql::kDropClaim},
    {"trim claims", sql::kTrimClaims},
    {"headers", sql::kHeaders},
    {"set fact", sql::kSetFact},
    {"has fact", sql::kHasFact},
    {"facts after", sql::kFactsAfter},
    {"last fact", sql::kLastFact},
    {"forgotten fact", sql::kForgottenFact},
    {"removed fact", sql::kRemovedFact},
    {"forget facts", sql::kForgetFacts},
    {"leader", sql::kLeader},
    {"set leader", sql::kSetLeader},
    {"drop leader", sql::kDropLeader},
    {"gate", sql::kGate},
    {"gates of job", sql::kGatesOfJob},
    {"gates from", sql::kGatesFrom},
    {"expired gate", sql::kExpiredGate},
    {"save gate", sql::kSaveGate},
    {"hide gate", sql::kHideGate},
    {"hide owned", sql::kHideOwned},
    {"drop gate", sql::kDropGate},
    {"replace entry", sql::kReplaceEntry},
    {"entry", sql::kEntry},
    {"entries from", sql::kEntriesFrom},
    {"has entry", sql::kHasEntry},
    {"entry sizes", sql::kEntrySizes},
    {"drop entry", sql::kDropEntry},
    {"held permit", sql::kHeldPermit},
    {"resting permits", sql::kRestingPermits},
    {"rests after", sql::kRestsAfter},
    {"set permits", sql::kSetPermits},
    {"has holder", sql::kHasHolder},
    {"last rest", sql::kLastRest},
    {"drop permit", sql::kDropPermit},
    {"parked after", sql::kParkedAfter},
    {"parked in", sql::kParkedIn},
    {"parked job", sql::kParkedJob},
    {"parked at", sql::kParkedAt},
    {"oldest waiting", sql::kOldestWaiting},
    {"oldest ahead", sql::kOldestAhead},
    {"oldest waiting id", sql::kOldestWaitingId},
    {"waiting at", sql::kWaitingAt},
    {"planned at", sql::kPlannedAt},
    {"drop number", sql::kDropEntryByKey},
    {"is parked", sql::kIsParked},
    {"stale parked", sql::kStaleParked},
    {"set parked due", sql::kSetParkedDue},
    {"set body due", sql::kSetBodyDue},
    {"drop parked", sql::kDropParked},
    {"count parked", sql::kCountParked},
    {"parked counts", sql::kParkedCounts},
    {"staged of", sql::kStagedOf},
    {"staged message", sql::kStagedMessage},
    {"expired staged", sql::kExpiredStaged},
    {"drop staged", sql::kDropStaged},
    {"extend claim", sql::kExtendClaim},
    {"last cancelled", sql::kLastCancelled},
    {"cancelled until", sql::kCancelledUntil},
    {"drop claim of job", sql::kDropClaimOfJob},
};

void check_schema(connection& db, const std::string& path) {
  const std::int64_t application = db.integer("PRAGMA application_id");
  const std::int64_t version = db.integer("PRAGMA user_version");
  if (application != kApplicationId) {
    cannot_open(path, "it is a SQLite database of another program; name another file");
  }
  if (version > kSchemaVersion) {
    cannot_open(path, "it was made by a newer Leveret (schema " + std::to_string(version) + ", this one knows " +
                          std::to_string(kSchemaVersion) + "); use that version, or another file");
  }
  if (version < 1) cannot_open(path, "its schema version is " + std::to_string(version) + "; name another file");
}

bool empty(connection& db) {
  return db.integer("PRAGMA application_id") == 0 && db.integer("PRAGMA user_version") == 0 &&
         db.integer("SELECT count(*) FROM sqlite_schema") == 0;
}

void make_schema(connection& db, const std::string& path) {
  db.execute("BEGIN IMMEDIATE");
  // Another process may have been faster.
  if (empty(db)) {
    create_tables(db);
    statement(db, sql::kAddClaim).run(std::int64_t{0}, std::string(kOwnerKey), std::string(kNewStore), kNeverDue);
    db.execute(("PRAGMA application_id = " + std::to_string(kApplicationId)).c_str());
  } else {
    check_schema(db, path);
  }
  db.execute("COMMIT");
}

void configure(connection& db) {
  // Debian compiles SQLite with SECURE_DELETE, which overwrites every deleted body. A drain would cost five times as
  // much.
  db.execute("PRAGMA secure_delete = OFF");
  db.execute("PRAGMA cache_size = -16384");
  db.execute("PRAGMA mmap_size = 0");
  db.execute("PRAGMA temp_store = MEMORY");
}

}  // namespace

std::string corrupt_text(const std::string& path, const std::string& detail) {
  return "the file " + path + " is damaged or not a SQLite database (" + detail +
         "); it was left as it is: go back to a backup, or save what is readable with: leveret recover " + path;
}

namespace {

connection open_once(const location& at, int patience_ms) {
  const lasting_locks locks(at.path);
  connection db(at.path);
  db.busy_timeout(patience_ms);
  configure(db);
  // The page size can be set only while the file is empty, and before the log exists.
  if (empty(db)) {
    db.execute(("PRAGMA page_size = " + std::to_string(kPageSize)).c_str());
    const std::string mode = db.text("PRAGMA journal_mode = WAL");
    if (mode != "wal") cannot_open(at.path, "SQLite cannot use a write-ahead log there (it says \"" + mode + "\")");
    make_schema(db, at.path);
  } else {
    check_schema(db, at.path);
    if (db.text("PRAGMA journal_mode") != "wal") db.execute("PRAGMA journal_mode = WAL");
    run_needed_migrations(db);
  }
  locks.keep_in_use();
  db.execute("PRAGMA synchronous = FULL");
  try_additive_migrations(db);
  db.busy_timeout(0);
  return db;
}

}  // namespace

connection open_database(const location& at, int patience_ms) {
  const auto give_up = std::chrono::steady_clock::now() + std::chrono::milliseconds(patience_ms);
  while (true) {
    try {
      return open_once(at, patience_ms);
    } catch (const database_error& e) {
      // If two processes turn an empty file into a database at the same time, one gets BUSY immediately to avoid a
      // deadlock.
      if (e.busy() && std::chrono::steady_clock::now() < give_up) {
        std::this_thread::sleep_for(std::chrono::milliseconds(2));
        continue;
      }
      if (e.corrupt()) throw storage_failed("cannot open the SQLite file: " + corrupt_text(at.path, e.what()));
      if (e.busy()) {
        const std::string holder = describe_lock_holder(at.path, 0);
        throw broker_unavailable("cannot open the SQLite file " + at.path + ": it has been locked for " +
                                 std::to_string(patience_ms) + " ms" + (holder.empty() ? "" : " by " + holder) +
                                 "; let that program go on or end it");
      }
      if (e.disk_full()) cannot_open(at.path, std::string(e.what()) + "; free some space on its disk");
      cannot_open(at.path, e.what());
    }
  }
}

connection open_second(const location& at) {
  const lasting_locks locks(at.path);
  connection db(at.path);
  locks.keep_in_use();
  configure(db);
  db.execute("PRAGMA cache_size = -256");
  db.execute("PRAGMA synchronous = FULL");
  return db;
}

std::vector<std::pair<std::string, std::string>> query_plans(const std::string& path) {
  location at;
  at.path = path;
  prepare_file(at);
  connection db = open_database(at, 5000);
  db.execute(sql::kGateSchema);
  db.execute(sql::kWaitingIndexes);
  std::vector<std::pair<std::string, std::string>> out;
  for (const named_sql& one : kHot) {
    statement s(db, (std::string("EXPLAIN QUERY PLAN ") + one.text).c_str());
    rows r = s.query();
    std::string plan;
    while (r.next()) plan += std::string(r.text(3)) + "\n";
    out.emplace_back(one.name, plan);
  }
  return out;
}

}  // namespace leveret::core::sqlite
