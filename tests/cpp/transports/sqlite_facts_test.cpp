// Facts and leaders in a SQLite file: older files, backups, and leaders that die or stop. What every broker does is
// tested in tests/conformance/facts.cpp.
#include <gtest/gtest.h>
#include <signal.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <map>
#include <string>
#include <thread>
#include <vector>

#include "cpp/support/disk_tap.hpp"
#include "cpp/support/folder.hpp"
#include "cpp/support/puppet.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/repair/upkeep.hpp"

namespace leveret::core::sqlite_facts_test {
namespace {

using test::folder;
using test::puppet;
using test::session;
using clock = std::chrono::steady_clock;

constexpr const char* kLease = "30000";

void must_set(session& s, const std::vector<fact>& changes) {
  const auto [why] = s.wait<maybe_failure>([&](auto then) { s.transport().facts().set_facts(changes, then); });
  EXPECT_FALSE(why) << why->text;
}

std::map<std::string, std::string> facts(session& s) {
  const auto [found, why] =
      s.wait<changed_facts, maybe_failure>([&](auto then) { s.transport().facts().read_facts(0, then); });
  EXPECT_FALSE(why) << why->text;
  std::map<std::string, std::string> out;
  for (const fact& f : found.facts) out[f.name] = f.value.value_or("removed");
  return out;
}

bool leads(session& s, const std::string& role) {
  const auto [yes, why] = s.wait<bool, maybe_failure>([&](auto then) { s.transport().facts().lead(role, then); });
  EXPECT_FALSE(why) << why->text;
  return yes;
}

/// Asks as leaders do, until it leads. Gives how long that took.
clock::duration wait_leads(session& s, const std::string& role) {
  const clock::time_point start = clock::now();
  while (!leads(s, role)) {
    if (clock::now() > start + test::kPatience) throw std::runtime_error("it never leads");
    std::this_thread::sleep_for(std::chrono::milliseconds(200));
  }
  return clock::now() - start;
}

/// Every row of a table, as text.
std::string rows_of(const std::string& path, const std::string& table) {
  sqlite::connection db(path);
  std::string columns;
  {
    sqlite::statement names(db, ("SELECT name FROM pragma_table_info('" + table + "')").c_str());
    sqlite::rows r = names.query();
    while (r.next()) columns += (columns.empty() ? "quote(" : " || ',' || quote(") + std::string(r.text(0)) + ")";
  }
  return db.text(("SELECT coalesce(group_concat(line, char(10)), '') FROM (SELECT " + columns + " AS line FROM " +
                  table + " ORDER BY line)")
                     .c_str());
}

TEST(sqlite_facts, a_released_file_of_schema_4_keeps_all_that_is_stored) {
  const folder f;
  const std::string released = std::string(LEVERET_SOURCE_DIR) + "/tests/released/e3af0a2/jobs.sqlite";
  std::filesystem::copy_file(released, f.file("old.db"));
  std::filesystem::copy_file(released, f.file("new.db"));
  std::filesystem::permissions(f.file("old.db"), std::filesystem::perms(0600));
  std::filesystem::permissions(f.file("new.db"), std::filesystem::perms(0600));
  ASSERT_EQ(sqlite::connection(f.file("old.db")).integer("PRAGMA user_version"), 4);
  sqlite::location at;
  at.path = f.file("new.db");
  (void)sqlite::open_database(at, 5000);
  EXPECT_EQ(sqlite::connection(f.file("new.db")).integer("PRAGMA user_version"), sqlite::kSchemaVersion);
  for (const char* const table :
       {"queue", "ready", "delayed", "leased", "body", "result", "dead", "cancelled", "report", "once"}) {
    EXPECT_EQ(rows_of(f.file("new.db"), table), rows_of(f.file("old.db"), table)) << table;
  }
  EXPECT_TRUE(sqlite::examine(f.file("new.db")).damage.empty());
  session s(f.url("new.db"));
  EXPECT_TRUE(facts(s).empty());
  must_set(s, {{"a", "1", 0}});
  EXPECT_EQ(facts(s), (std::map<std::string, std::string>{{"a", "1"}}));
}

TEST(sqlite_facts, facts_are_backed_up_and_recovered) {
  const folder f;
  std::map<std::string, std::string> expected;
  {
    session s(f.url());
    std::vector<fact> all;
    for (int i = 0; i < 500; ++i) {  // several pages of them
      all.push_back({"fact/" + std::to_string(i), std::string(100, static_cast<char>('a' + i % 26)), 0});
    }
    must_set(s, all);
    must_set(s, {{"fact/1", std::nullopt, 0}, {"fact/2", "changed", 0}});
    EXPECT_TRUE(leads(s, "role"));
    expected = facts(s);
  }
  ASSERT_EQ(expected.size(), 499u);
  sqlite::back_up(f.file(), f.file("copy.db"), {});
  (void)sqlite::recover(f.file(), f.file("recovered.db"), {});
  // A backup whose first page, which says where the tables are, is lost.
  std::filesystem::copy_file(f.file("copy.db"), f.file("headless.db"));
  std::fstream(f.file("headless.db"), std::ios::in | std::ios::out | std::ios::binary)
      << std::string(sqlite::kPageSize, '\x5a');
  (void)sqlite::recover(f.file("headless.db"), f.file("recovered-headless.db"), {});
  for (const char* const name : {"copy.db", "recovered.db", "recovered-headless.db"}) {
    EXPECT_TRUE(sqlite::examine(f.file(name)).damage.empty()) << name;
    session s(f.url(name));
    EXPECT_EQ(facts(s), expected) << name;
    EXPECT_TRUE(leads(s, "role")) << name;
  }
}

TEST(sqlite_facts, a_leader_that_is_killed_is_replaced_at_once) {
  const folder f;
  session s(f.url());
  puppet p;
  p.ask("open", f.url(), kLease);
  EXPECT_EQ(p.ask("lead", "role"), "yes");
  EXPECT_FALSE(leads(s, "role"));
  p.signal(SIGKILL);
  (void)p.wait_ended();
  EXPECT_TRUE(leads(s, "role"));
}

TEST(sqlite_facts, a_leader_that_is_stopped_is_replaced_and_knows_it_when_it_goes_on) {
  const folder f;
  session s(f.url());
  puppet p;
  p.ask("open", f.url(), kLease);
  EXPECT_EQ(p.ask("lead", "role"), "yes");
  EXPECT_FALSE(leads(s, "role"));
  p.signal(SIGSTOP);
  p.wait_stopped();
  (void)wait_leads(s, "role");
  p.signal(SIGCONT);
  EXPECT_EQ(p.ask("lead", "role"), "no");
  EXPECT_TRUE(leads(s, "role"));
}

TEST(sqlite_facts, a_leader_whose_first_commit_was_slow_stays_the_leader) {
  const folder f;
  std::atomic<bool> slow{false};
  test::disk_tap tap(f.file());
  tap.record(false);
  tap.on_log_lock = [&slow](int /*connection*/, int slot, int /*count*/, test::lock_phase phase) {
    // A leader that is not asked for this long gives up its role.
    if (slot == 0 && phase == test::lock_phase::has && slow.exchange(false)) {
      std::this_thread::sleep_for(std::chrono::seconds(3));
    }
  };
  session one(f.url());
  session other(f.url());
  slow = true;
  EXPECT_TRUE(leads(one, "role"));
  for (const clock::time_point told = clock::now(); clock::now() < told + std::chrono::seconds(1);) {
    const bool both = leads(other, "role");
    if (clock::now() < told + std::chrono::seconds(2)) {
      ASSERT_FALSE(both);
    }
  }
}

TEST(sqlite_facts, who_is_not_asked_any_more_leads_no_longer_and_needs_no_write_to_lead_on) {
  const folder f;
  session one(f.url());
  session other(f.url());
  EXPECT_TRUE(leads(one, "role"));
  sqlite::connection db(f.file());
  const std::int64_t before = db.integer("PRAGMA data_version");
  for (int i = 0; i < 100; ++i) EXPECT_TRUE(leads(one, "role"));
  EXPECT_FALSE(leads(other, "role"));
  EXPECT_EQ(db.integer("PRAGMA data_version"), before);
  (void)wait_leads(other, "role");
  EXPECT_FALSE(leads(one, "role"));
}

}  // namespace
}  // namespace leveret::core::sqlite_facts_test
