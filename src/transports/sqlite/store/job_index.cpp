#include "transports/sqlite/store/job_index.hpp"

#include <sqlite3.h>

#include <algorithm>
#include <cstring>
#include <filesystem>

#include "codec/record_lines.hpp"

namespace leveret::core::sqlite {

namespace {

/// Look-ups read the messages that are not indexed. With fewer messages and bytes than this, a step is not worth it.
constexpr std::int64_t kUnindexedMessages = 64;
constexpr std::size_t kUnindexedBytes = 1u << 20;
/// Transactions count these messages only after so many changed rows.
constexpr std::uint32_t kChangesBetweenSteps = 256;
/// A step ends after so many rows of the index, or bytes of messages. Each message counts as at least kSmallMessage.
constexpr std::size_t kIndexStepRows = 4000;
constexpr std::size_t kIndexStepBytes = 16u << 20;
constexpr std::size_t kSmallMessage = 1024;
/// Each row of a step may change another page. On a fuller disk, the index must not take the space that ends jobs.
constexpr std::uint64_t kRoomForIndex = 64u << 20;

}  // namespace

std::int64_t job_index::last_indexed() {
  if (db_.integer("SELECT count(*) FROM sqlite_schema WHERE name = 'job_index'") == 0) return 0;
  return db_.integer("SELECT coalesce(max(msg), 0) FROM job_index WHERE id = x''");
}

std::int64_t job_index::find(const std::vector<std::string>& jobs, std::set<std::int64_t>& found) {
  const std::int64_t last = last_indexed();
  if (last == 0) return 0;
  statement of_job(db_, "SELECT msg FROM job_index WHERE id = ?1 AND id <> x''");
  for (const std::string& job : jobs) {
    for (rows r = of_job.query(blob_view{job}); r.next();) found.insert(r.integer(0));
  }
  return last;
}

bool job_index::is_behind(std::int64_t last) {
  statement newer(db_, "SELECT count(*), sum(n) FROM (SELECT length(data) AS n FROM body WHERE msg > ?1 LIMIT ?2)");
  rows r = newer.query(last, kUnindexedMessages);
  return r.next() && (r.integer(0) == kUnindexedMessages || static_cast<std::size_t>(r.count(1)) >= kUnindexedBytes);
}

void job_index::check() {
  const std::int64_t last = last_indexed();
  if (last != 0 && stale_.empty()) find_stale(kIndexStepRows);
  is_due_ = !stale_.empty() || is_behind(last);
}

void job_index::step(std::size_t bytes) {
  const auto changes = static_cast<std::uint32_t>(sqlite3_total_changes(db_.handle()));
  bytes_ += bytes;
  if (!std::exchange(is_due_, false) && changes - changes_ < kChangesBetweenSteps && bytes_ < kUnindexedBytes) return;
  changes_ = changes;
  bytes_ = 0;
  const std::int64_t last = last_indexed();
  if (stale_.empty() && !is_behind(last)) return;
  std::error_code unknown;  // then `available` is the largest number
  if (std::filesystem::space(sqlite3_db_filename(db_.handle(), "main"), unknown).available < kRoomForIndex) return;
  db_.execute("CREATE TABLE IF NOT EXISTS job_index(id BLOB, msg INTEGER, PRIMARY KEY(id, msg)) STRICT, WITHOUT ROWID");
  statement drop(db_, "DELETE FROM job_index WHERE id = ?1 AND msg = ?2");
  for (const auto& [id, msg] : stale_) drop.run(blob_view{id}, msg);
  // It examines more rows than it adds, and goes on while most are stale.
  find_stale(std::min(2 * (add_rows(last) + stale_.size()), 2 * kIndexStepRows));
  is_due_ = stale_.size() >= kIndexStepRows / 2 || is_behind(last_indexed());
}

std::size_t job_index::add_rows(std::int64_t last) {
  statement add(db_, "INSERT OR IGNORE INTO job_index(id, msg) VALUES(?1, ?2)");
  statement newer(db_, "SELECT msg, id, data FROM body WHERE msg > ?1 ORDER BY msg");
  std::size_t added = 0;
  std::size_t bytes = 0;
  for (rows r = newer.query(last); added < kIndexStepRows && bytes < kIndexStepBytes && r.next();) {
    last = r.integer(0);
    const std::string_view data = r.blob(2);
    bytes += std::max(data.size(), kSmallMessage);
    if (data.empty() || ::memmem(data.data(), data.size(), R"("id")", 4) == nullptr) continue;
    const std::string own = std::string(r.text(1)) + '/';
    read_job_lines(r.text(1), data, [&](const std::string& id, std::string_view) {
      if (id.rfind(own, 0) != 0) added += static_cast<std::size_t>(add.run(blob_view{id}, last));
    });
  }
  db_.execute("DELETE FROM job_index WHERE id = x''");
  statement(db_, "INSERT INTO job_index(id, msg) VALUES(x'', ?1)").run(last);
  return added;
}

void job_index::find_stale(std::size_t count) {
  stale_.clear();
  statement next(db_,
                 "SELECT id, msg, EXISTS(SELECT 1 FROM body WHERE msg = job_index.msg) FROM job_index "
                 "WHERE id > ?1 ORDER BY id");
  const std::string after = cursor_;
  for (rows r = next.query(blob_view{after}); count > 0 && r.next(); --count) {
    cursor_ = r.blob(0);
    if (r.integer(2) == 0) stale_.emplace_back(cursor_, r.integer(1));
  }
  if (count > 0) cursor_.clear();
}

}  // namespace leveret::core::sqlite
