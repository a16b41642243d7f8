// A synced commit writes its pages to the log with few system calls.
#include <gtest/gtest.h>

#include <cstddef>
#include <string>

#include "cpp/support/disk_tap.hpp"
#include "cpp/support/folder.hpp"
#include "cpp/support/power_cut.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/joined_writes.hpp"

namespace leveret::core::sqlite_joined_writes_test {
namespace {

TEST(sqlite_joined_writes, make_a_send_one_write_and_one_sync) {
  const test::folder f;
  test::disk_tap tap(f.file());
  test::session s(f.url());
  s.declare("q");
  const std::size_t before = tap.position();
  s.must_publish(test::make_messages("q", 1));
  EXPECT_EQ(tap.position() - before, 2u);
}

// SQLite then overwrites pages in the log, and corrects the checksums behind them.
TEST(sqlite_joined_writes, survive_a_power_cut_after_a_transaction_that_is_larger_than_the_cache) {
  const test::folder f;
  const test::folder after;
  test::disk_tap tap(f.file());
  sqlite::location at = sqlite::parse_url(f.url());
  sqlite::prepare_file(at);
  sqlite::connection db = sqlite::open_database(at, 1000);
  db.count_wal_pages();
  db.execute("UPDATE state SET seq = 1; PRAGMA cache_size = 30; BEGIN IMMEDIATE");
  db.execute(
      "WITH RECURSIVE k(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM k WHERE n < 200) "
      "INSERT INTO body SELECT n, 1, n, '', 0, 0, 1, x'', randomblob(3000) FROM k; UPDATE body SET id = 'm' || id");
  sqlite::statement commit(db, "COMMIT");
  std::string buffer;
  sqlite::commit_with_joined_writes(db, commit, buffer);
  EXPECT_EQ(test::left_by_power_cut(tap, after.file()).count("m200"), 1u);
}

}  // namespace
}  // namespace leveret::core::sqlite_joined_writes_test
