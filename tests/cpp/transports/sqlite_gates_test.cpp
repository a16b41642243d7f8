// Gates in a SQLite file: what they cost, and how they get along with older programs, full disks and repairs.
// tests/conformance has their rules.
#include <gtest/gtest.h>
#include <sqlite3.h>

#include <filesystem>
#include <fstream>
#include <functional>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/folder.hpp"
#include "cpp/support/puppet.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/repair/upkeep.hpp"
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite_gates_test {
namespace {

using test::folder;
using test::make_message;
using test::session;
using texts = std::vector<std::string>;

constexpr unix_ms kDay = 86'400'000;

/// Notes the statements of the connections that are opened while it exists, and counts SQLite's instructions.
class tracer {
 public:
  tracer() { sqlite3_auto_extension(reinterpret_cast<void (*)()>(&attach)); }
  ~tracer() { sqlite3_cancel_auto_extension(reinterpret_cast<void (*)()>(&attach)); }
  tracer(const tracer&) = delete;
  tracer& operator=(const tracer&) = delete;

  struct work {
    texts statements;
    int instructions = 0;
  };
  static work of(const std::function<void()>& what) {
    const auto take = [] {
      const std::lock_guard lock(mutex);
      return std::exchange(seen(), {});
    };
    take();
    what();
    return take();
  }

 private:
  static work& seen() {
    static work all;
    return all;
  }
  static int attach(sqlite3* db, char**, const sqlite3_api_routines*) {
    return sqlite3_trace_v2(db, SQLITE_TRACE_PROFILE, &note, nullptr);
  }
  static int note(unsigned, void*, void* finished, void*) {
    auto* const statement = static_cast<sqlite3_stmt*>(finished);
    const char* const text = sqlite3_sql(statement);
    const std::lock_guard lock(mutex);
    seen().statements.emplace_back(text == nullptr ? "" : text);
    seen().instructions += sqlite3_stmt_status(statement, SQLITE_STMTSTATUS_VM_STEP, 1);
    return 0;
  }
  static inline std::mutex mutex;
};

sqlite::location location_of(const std::string& path) {
  sqlite::location at;
  at.path = path;
  sqlite::prepare_file(at);
  return at;
}

/// A store without a thread, and with a clock of its own.
struct file {
  explicit file(const std::string& its_path) : path(its_path), store(location_of(its_path), {}) {}

  void transact(const std::function<void()>& step) {
    ASSERT_TRUE(store.begin(false));
    step();
    store.commit();
  }
  void change(const gate_changes& changes) {
    transact([&] { store.gates().change(changes, now); });
  }
  /// Parks the jobs `first`, `first + 1`, … at the gate "limit". Their tickets are these numbers too.
  void park(int first, int count, std::uint32_t most) {
    gate_changes changes;
    for (int i = first; i < first + count; ++i) {
      const std::string name = std::to_string(i);
      message m = make_message("q", R"({"id":")" + name + "\"}\n", "m" + name);
      m.due = kNeverDue;
      m.headers = {{kHeaderPermit, permits_text({name, "q", {"limit"}})}};
      changes.parked.push_back({m, name, 0, {"limit", permit_wait{}}, {name, most}});
    }
    change(changes);
  }
  void give_back(int first, int count, unix_ms rest = 0) {
    gate_changes changes;
    for (int i = first; i < first + count; ++i) {
      changes.permit_changes.emplace_back(
          core::release_permit{"limit", std::to_string(i), 0, std::chrono::milliseconds(rest)});
    }
    change(changes);
  }
  /// Returns false at the end.
  bool purge_step(sqlite::purge_state& state) {
    bool more = false;
    transact([&] {
      state.queue = store.declare("q");
      more = store.purge_step(state, now);
    });
    return more;
  }
  [[nodiscard]] std::int64_t ask(const std::string& query) const {
    return sqlite::connection(path).integer(query.c_str());
  }
  [[nodiscard]] std::int64_t rows(const std::string& table) const { return ask("SELECT count(*) FROM " + table); }

  const std::string path;
  sqlite::store store;
  unix_ms now = wall_clock_now();
};

TEST(sqlite_gates, a_plain_job_touches_no_gate_and_a_step_is_one_commit) {
  const folder f;
  const tracer traced;
  session s(f.url());
  s.declare("q");
  gate_changes step;
  step.kept = {{"steps", "job"}};
  const auto change = [&] {
    session::must(std::get<1>(
        s.wait<gate_answer, maybe_failure>([&](auto then) { s.transport().gates()->change_gates(step, then); })));
  };
  change();
  step.entries = {{"steps", "key", "1"}};
  const texts of_step = tracer::of(change).statements;
  EXPECT_EQ(std::count(of_step.begin(), of_step.end(), "COMMIT"), 1);

  test::subscription c(s, "q");
  const auto plain_jobs = [&] {
    message delayed = make_message("q", "1\n");
    delayed.due = s.loop().wall() + 20;
    s.must_publish({make_message("q", "0\n"), delayed});
    for (const delivery& d : c.next(2)) {
      settlement end;
      end.token = d.token;
      end.results.push_back({d.msg.id, "reply", 1, 1, "r\n"});
      EXPECT_EQ(s.settle(end).status, settle_status::settled);
    }
  };
  for (const std::string& statement : tracer::of(plain_jobs).statements) {
    for (const char* table : {"gate", "parked", "staged", "sqlite_schema"}) {
      EXPECT_EQ(statement.find(table), std::string::npos) << statement;
    }
  }
}

TEST(sqlite_gates, parking_letting_out_and_cancelling_take_the_same_work_behind_many_jobs) {
  const tracer traced;
  const auto instructions = [](int many) {
    const folder f;
    file db(f.file());
    const auto most = static_cast<std::uint32_t>(many);
    db.park(0, many, most);
    db.give_back(0, many, kDay);
    const int among_resting = tracer::of([&] { db.park(many, 1, most); }).instructions;
    db.park(many + 1, 2 * many, most);
    const auto behind_waiting = [&] {
      db.park(4 * many, 1, most);
      db.give_back(many, 1);
      db.transact([&] {
        const std::string job = std::to_string(3 * many);
        EXPECT_EQ(db.store.cancel({job, job, 1, "cancelled\n"}, db.now), cancel_outcome::ended);
        EXPECT_FALSE(db.store.gates().trim(db.now));
        EXPECT_EQ(db.store.gates().count_parked(0, INT64_MAX, db.now).begin()->second, 2 * many);
      });
    };
    return among_resting + tracer::of(behind_waiting).instructions;
  };
  const int few = instructions(5);
  EXPECT_GT(few, 500);
  EXPECT_LT(instructions(1000), few + 200);
}

// Its timer would overflow, and it would never sleep.
TEST(sqlite_gates, an_older_worker_sees_a_due_time_that_fits_into_nanoseconds) {
  const folder f;
  file db(f.file());
  db.park(0, 2, 1);
  EXPECT_LT(db.ask("SELECT max(due) FROM delayed"), INT64_MAX / 1'000'000);
  EXPECT_EQ(db.ask("PRAGMA user_version"), 5);
}

TEST(sqlite_gates, expired_rows_go_in_limited_steps_and_a_gate_is_whole_or_gone) {
  const folder f;
  file db(f.file());
  gate_changes changes;
  changes.kept = {{"steps", "job", {}, std::chrono::hours(1)}, {"ends", "job", "steps"}};
  for (std::uint64_t i = 0; i < 700; ++i) {
    for (const char* gate : {"steps", "ends"}) changes.entries.push_back({gate, std::to_string(i), "1"});
    changes.staged.push_back({"group", i, make_message("q", "1\n")});
    changes.parked.push_back({make_message("q", "1\n"), "asleep" + std::to_string(i), 0, {"steps"}});
    changes.parked.back().msg.due = db.now + 1000;
  }
  db.change(changes);
  db.park(0, 700, 700);
  db.give_back(0, 700, 1000);
  EXPECT_FALSE(db.store.gates().has_expired_rows(db.now));
  db.now += kDay;
  const auto all_rows = [&] {
    return db.rows("gate") + db.rows("entry") + db.rows("permit") + db.rows("parked") + db.rows("staged");
  };
  while (db.store.gates().has_expired_rows(db.now)) {
    const std::int64_t before = all_rows();
    db.transact([&] { static_cast<void>(db.store.gates().trim(db.now)); });
    ASSERT_LT(all_rows(), before);
    EXPECT_LE(before - all_rows(), 500);
    for (const char* gate : {"steps", "ends"})
      EXPECT_EQ(db.store.gates().read(entry_query{gate}).entries.size() % 700, 0u);
    EXPECT_EQ(sqlite::examine(f.file()).damage, texts{});
  }
  EXPECT_EQ(all_rows(), 0);
  EXPECT_EQ(db.rows("delayed"), 700) << "the messages stay";
}

TEST(sqlite_gates, a_program_that_only_looks_removes_all_that_has_expired) {
  const folder f;
  file db(f.file());
  db.now -= 2 * kDay;
  gate_changes changes;
  for (std::uint64_t i = 0; i < 1200; ++i) changes.staged.push_back({"group", i, make_message("q", "1\n")});
  db.change(changes);
  session s(f.url());
  for (int round = 0; round < 4; ++round) static_cast<void>(s.stats(""));
  EXPECT_EQ(db.rows("staged"), 0);
}

TEST(sqlite_gates, no_message_escapes_from_a_purge_in_steps_with_a_permit_that_it_frees) {
  const folder f;
  file db(f.file());
  db.park(0, 2, 2);
  db.give_back(0, 2, 1);
  db.park(2, 2100, 2);  // the first two get permits, and stay parked for their rest
  sqlite::purge_state purge;
  ASSERT_TRUE(db.purge_step(purge));
  db.now += 1;
  while (db.purge_step(purge)) continue;
  EXPECT_EQ(purge.removed, 2102u);
  EXPECT_EQ(db.rows("body") + db.rows("parked") + db.rows("permit WHERE ticket <> ''"), 0);
  EXPECT_EQ(sqlite::examine(f.file()).damage, texts{});
}

TEST(sqlite_gates, rows_of_messages_that_an_older_program_has_purged_hold_up_no_job) {
  const folder f;
  file db(f.file());
  gate_changes sleep;
  sleep.parked = {{make_message("q", "1\n"), "asleep", 0, {"steps"}}};
  sleep.parked[0].msg.due = db.now + kDay;
  db.change(sleep);
  db.park(0, 4, 1);
  sqlite::connection(f.file()).execute(
      "DELETE FROM body WHERE msg IN (SELECT msg FROM delayed); DELETE FROM delayed; UPDATE queue SET delayed = 0");
  EXPECT_EQ(sqlite::examine(f.file()).damage, texts{});
  session s(f.url());
  EXPECT_EQ(std::tuple(s.queue("q").parked, s.queue("q").delayed), std::tuple(0u, 0u));
  db.transact([&] { EXPECT_EQ(db.store.cancel({"2", "2", 1, "cancelled\n"}, db.now), cancel_outcome::asked); });
  db.change(sleep);
  db.park(4, 1, 1);
  db.give_back(0, 1);
  EXPECT_EQ(db.rows("permit WHERE ticket = '4'"), 1);
  EXPECT_EQ(db.store.gates().browse({}, {}, 0, db.now, SIZE_MAX).entries.size(), 1u) << "the job sleeps again";
  EXPECT_EQ(s.purge("q").first, 3u);
  EXPECT_EQ(db.rows("parked") + db.rows("gate"), 0);
}

TEST(sqlite_gates, a_full_disk_refuses_steps_and_children_but_parks_and_settles) {
  const folder f;
  test::puppet p;
  p.ask("own_mounts");
  p.ask("tmpfs", f.path(), "8388608");
  p.ask("open", f.url(), "30000");
  p.ask("declare", "q");
  p.ask("publish", "q", "1", "0");
  p.ask("subscribe", "q", "1");
  p.ask("take", "1");
  for (const char* what : {"entries", "staged"}) {
    const std::string refusal = p.ask("change_gates_until_refused", what, "60000");
    EXPECT_NE(refusal.find(f.file() + " is full but for what ends jobs"), std::string::npos) << refusal;
  }
  EXPECT_EQ(p.ask("park", "q"), "parked");
  EXPECT_EQ(p.ask("settle", "reply"), "settled");
}

/// A closed file with a step, a sleeping job, a staged child, two jobs with permits and three that wait for one.
void make_sample(const std::string& path) {
  file db(path);
  gate_changes changes;
  changes.kept = {{"steps", "asleep"}};
  changes.entries = {{"steps", "key", "1"}};
  changes.staged = {{"group", 0, make_message("q", "1\n")}};
  changes.parked = {{make_message("q", "1\n"), "asleep", 0, {"steps", children_wait{2}}}};
  changes.parked[0].msg.due = db.now + kDay;
  db.change(changes);
  db.park(0, 5, 2);
  EXPECT_TRUE(db.store.empty_log());
}

void expect_all_of_sample(const std::string& path) {
  EXPECT_EQ(sqlite::examine(path).damage, texts{});
  file db(path);
  EXPECT_EQ(db.store.gates().read(entry_query{"steps"}).entries.at(0).value, "1");
  const gate_info limit = db.store.gates().read(gate_query{{"limit"}}, 0).at(0);
  EXPECT_EQ(std::tuple(limit.most, limit.held, limit.waiting), std::tuple(2u, 2u, 3u));
  gate_changes changes;
  changes.entries = {{"steps", "second", "2"}};
  db.change(changes);
  EXPECT_EQ(db.rows("ready"), 3);
}

void spoil_page(const std::string& path, std::size_t page) {
  std::fstream bytes(path, std::ios::binary | std::ios::in | std::ios::out);
  bytes.seekp(static_cast<std::streamoff>(page * sqlite::kPageSize)) << std::string(sqlite::kPageSize, '\x5a');
}

TEST(sqlite_gates, steps_parked_jobs_and_permits_are_backed_up_and_recovered_also_without_the_first_page) {
  const folder f;
  make_sample(f.file());
  sqlite::back_up(f.file(), f.file("copy.db"), {});
  EXPECT_EQ(sqlite::recover(f.file(), f.file("saved.db"), {}).damage, texts{});
  std::filesystem::copy_file(f.file("copy.db"), f.file("headless.db"));
  for (const char* name : {"jobs.db", "headless.db"}) {
    spoil_page(f.file(name), 0);
    static_cast<void>(sqlite::recover(f.file(name), f.file(name) + ".saved", {}));
  }
  for (const char* name : {"copy.db", "saved.db", "jobs.db.saved", "headless.db.saved"}) {
    SCOPED_TRACE(name);
    expect_all_of_sample(f.file(name));
  }
}

TEST(sqlite_gates, after_the_loss_of_any_table_every_saved_job_gets_its_permit) {
  const folder f;
  make_sample(f.file());
  for (const std::string table : {"body", "ready", "delayed", "gate", "entry", "permit", "parked", "parked_count"}) {
    SCOPED_TRACE(table);
    const std::string query = "SELECT rootpage - 1 FROM sqlite_schema WHERE name = '" + table + "'";
    std::filesystem::copy_file(f.file(), f.file(table));
    spoil_page(f.file(table), static_cast<std::size_t>(sqlite::connection(f.file()).integer(query.c_str())));
    const std::string saved = f.file(table + ".saved");
    EXPECT_NE(sqlite::recover(f.file(table), saved, {}).damage, texts{});
    EXPECT_EQ(sqlite::examine(saved).damage, texts{});
    file db(saved);
    EXPECT_LE(db.rows("permit"), 2);
    for (int job = 0; job < 5; ++job) db.give_back(job, 1);
    EXPECT_EQ(db.rows("ready JOIN body USING(msg) WHERE id LIKE 'm_'"), table == "body" ? 0 : 5);
    EXPECT_EQ(db.rows("permit"), 0);
  }
}

// The `recover` of an older program leaves such a file.
TEST(sqlite_gates, jobs_that_wait_for_a_permit_at_no_gate_are_named_and_parked_again) {
  const folder f;
  make_sample(f.file());
  sqlite::connection(f.file()).execute(
      "UPDATE gate SET held = 7 WHERE name = 'limit'; UPDATE parked_count SET count = 0");
  EXPECT_EQ(sqlite::examine(f.file()).damage,
            (texts{"1 gates have wrong counts", "1 queues have wrong counts of parked jobs"}));
  sqlite::connection(f.file()).execute(
      "DROP TABLE gate; DROP TABLE entry; DROP TABLE permit; DROP TABLE parked; DROP TABLE parked_count; "
      "DROP TABLE staged");
  EXPECT_EQ(sqlite::examine(f.file()).damage, texts{"3 messages wait for a permit at no gate"});
  static_cast<void>(sqlite::recover(f.file(), f.file("saved.db"), {}));
  file db(f.file("saved.db"));
  EXPECT_EQ(db.rows("permit WHERE ticket = '2' AND job = '2'"), 1);
  EXPECT_EQ(db.rows("parked"), 2);
}

}  // namespace
}  // namespace leveret::core::sqlite_gates_test
