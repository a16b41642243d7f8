/// Transactions of several connections on the same gates: none deadlocks, and none misses what another one does.
#include <gtest/gtest.h>

#include <atomic>
#include <future>
#include <memory>
#include <random>
#include <string>
#include <vector>

#include "cpp/support/program.hpp"
#include "cpp/support/session.hpp"
#include "message/claim.hpp"

namespace leveret::test::postgresql_gates_test {
namespace {

using core::gate_changes;

constexpr core::unix_ms kDay = 86'400'000;

testing_support::postgresql_server& server() {
  // It finds a deadlock before any transaction gives up waiting, and so counts it.
  static testing_support::postgresql_server running({"deadlock_timeout = 10ms"});
  return running;
}

std::string schema_of(const std::string& url) { return url.substr(url.rfind('=') + 1); }
std::string sql(const std::string& url, const std::string& statements) {
  return server().sql("SET search_path = " + schema_of(url) + "; " + statements);
}

/// From now on, a transaction that writes a row of the table goes on only after 100 ms.
void slow_down(const std::string& url, const std::string& table) {
  sql(url,
      "CREATE OR REPLACE FUNCTION nap() RETURNS trigger LANGUAGE plpgsql AS "
      "'BEGIN PERFORM pg_sleep(0.1); RETURN NULL; END'; "
      "CREATE TRIGGER nap AFTER INSERT ON " +
          table + " FOR EACH ROW EXECUTE FUNCTION nap()");
}

core::gate_answer change(session& s, const gate_changes& changes) {
  const auto [answer, why] = s.wait<core::gate_answer, core::maybe_failure>(
      [&](auto then) { s.transport().gates()->change_gates(changes, then); });
  session::must(why);
  return answer;
}

/// With a time, it is the copy of a cancellation.
void cancel(session& s, const std::string& job, core::unix_ms time = 0) {
  core::cancellation what{job, job.substr(0, job.rfind('/')), 1, "{\"line\":1,\"state\":\"cancelled\"}\n"};
  what.not_before = time;
  what.is_copy = what.is_exact = time != 0;
  session::must(std::get<1>(s.wait<std::vector<core::cancel_outcome>, core::maybe_failure>(
      [&](auto then) { s.transport().control().cancel({what}, then); })));
}

/// Its body is the id of its job.
core::parked_message waiting(const std::string& queue, core::gate_condition until) {
  const std::string job = core::make_job_id(make_message(queue, "").id, 1);
  core::parked_message p{make_message(queue, job + "\n"), job, 0, std::move(until)};
  p.msg.due = core::wall_clock_now() + kDay;
  return p;
}

core::parked_message limited(const std::string& queue, const std::string& gate) {
  core::parked_message p = waiting(queue, {gate, core::permit_wait{}});
  p.msg.due = core::kNeverDue;
  p.msg.reply = core::reply_of_group("all");
  p.acquire = {p.msg.id, 2};
  p.msg.headers.push_back({core::kHeaderPermit, core::permits_text({p.acquire.ticket, queue, {gate}})});
  return p;
}

gate_changes parking(const core::parked_message& p) {
  gate_changes changes;
  changes.parked = {p};
  return changes;
}

class postgresql_gates : public testing::Test {
 protected:
  template <class First, class Second>
  static void at_the_same_time(const First& first, const Second& second) {
    std::future<void> other = std::async(std::launch::async, first);
    second();
    other.get();
  }

  const std::string url_ = server().new_url();
  session one_{url_};
  session two_{url_};
};

TEST_F(postgresql_gates, a_job_that_is_parked_while_its_gate_is_created_and_filled_leaves) {
  one_.declare("jobs");
  for (const char* const table : {"delayed", "entry"}) slow_down(url_, table);
  const core::parked_message p = waiting("jobs", {"told a", core::children_wait{1}});
  gate_changes telling;
  telling.kept = {{"told a", "a"}};
  telling.entries = {{"told a", "answer", "yes"}};
  at_the_same_time([&] { change(one_, parking(p)); }, [&] { change(two_, telling); });
  EXPECT_EQ(one_.queue("jobs").ready, 1u);
}

TEST_F(postgresql_gates, a_job_that_is_parked_while_it_is_cancelled_leaves) {
  one_.declare("jobs");
  for (const char* const table : {"delayed", "cancelled"}) slow_down(url_, table);
  const core::parked_message p = waiting("jobs", {"told a", core::children_wait{1}});
  at_the_same_time([&] { change(one_, parking(p)); }, [&] { cancel(two_, p.job); });
  EXPECT_EQ(one_.queue("jobs").ready, 1u);
}

TEST_F(postgresql_gates, no_children_are_let_out_after_the_cancellation_of_their_parent) {
  one_.declare("jobs");
  slow_down(url_, "ready");
  const std::string parent = waiting("jobs", {}).job;
  gate_changes changes;
  changes.kept = {{"job a 0", parent}};
  changes.staged = {{"g", 0, make_message("jobs", "child\n")}};
  changes.opening = core::group_opening{"g", 1, 1, {"job a 0", "step", "g"}, {"ends g", parent, "job a 0"}};
  core::gate_answer answer;
  std::uint64_t seen = 0;
  at_the_same_time([&] { answer = change(one_, changes); },
                   [&] {
                     while (server().sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "0" &&
                            two_.queue("jobs").ready == 0) {
                     }
                     cancel(two_, parent);
                     seen = two_.queue("jobs").ready;
                   });
  EXPECT_EQ(answer.opening, core::opening_status::opened);
  EXPECT_EQ(seen, 1u);
}

// The conformance tests of lifetimes move a clock, which a server does not allow.
TEST_F(postgresql_gates, gates_staged_children_and_keys_get_their_lifetimes) {
  core::parked_message p = waiting("jobs", {"job kept", core::children_wait{1}});
  const core::claim id{core::held_until::end, core::wall_clock_now() + kDay, p.job, "id:a"};
  p.msg.headers.push_back({core::kHeaderClaim, core::claim_text(id)});
  const core::parked_message once = limited("jobs", "limit a");
  gate_changes changes = parking(once);
  changes.parked.push_back(p);
  changes.kept = {{"job kept", "a"}, {"job kept", "a", "", {}}, {"job over", "b"}, {"sent b", "b", "job over"}};
  changes.finished = {"job over", "sent b"};
  changes.staged = {{"g", 0, make_message("jobs", "child\n")}};
  sql(url_, "INSERT INTO once VALUES ('id:a', '!" + p.job + "', now_ms() + 1000000)");
  change(one_, changes);
  const auto days = [this](const std::string& rows) {
    return sql(url_, "SELECT round((expires - now_ms()) / 864e5) FROM " + rows);
  };
  EXPECT_EQ(days("gate WHERE expires IS NOT NULL ORDER BY name"), "366 1");
  EXPECT_EQ(days("staged"), "1");
  EXPECT_EQ(days("once WHERE key = 'id:a'"), "2");

  gate_changes returning;
  returning.permit_changes = {core::release_permit{"limit a", once.acquire.ticket, 0, std::chrono::hours(72)}};
  change(one_, returning);
  EXPECT_EQ(days("gate WHERE name = 'limit a'"), "3");
}

TEST_F(postgresql_gates, the_copy_of_a_cancellation_keeps_its_time_and_frees_no_id) {
  core::parked_message later = waiting("jobs", {"told a/1", core::children_wait{1}});
  later.job = "a/1";
  later.since = 1001;
  change(one_, parking(later));
  sql(url_, "INSERT INTO once VALUES ('id:a', 'a/1', now_ms() * 2)");
  cancel(one_, "a/1", 1000);
  EXPECT_EQ(sql(url_, "SELECT time, (SELECT count(*) FROM once WHERE key = 'id:a') FROM cancelled"), "1000|1");
  EXPECT_EQ(one_.queue("jobs").parked, 1u);
}

/// Ends each job of the queue "jobs" as a worker does.
void serve(session& s, std::atomic<int>& failures) {
  core::subscriber events;
  events.on_delivery = [&s, &failures](const core::delivery& d) {
    const core::permits held = core::permits_of(d.msg).value();
    const std::string job = body_of(d);
    core::settlement end;
    end.token = d.token;
    end.results = {{job.substr(0, job.rfind('/')), d.msg.reply, 1, 1, "{\"line\":1,\"result\":1}\n"}};
    end.changed_gates().permit_changes = {
        core::release_permit{held.gates.at(0), held.ticket, 0, std::chrono::milliseconds(d.token % 3)}};
    s.transport().settle({end}, [&failures](const std::vector<core::settle_outcome>& outcomes) {
      if (outcomes.at(0).status != core::settle_status::settled) ++failures;
    });
  };
  s.transport().subscribe("jobs", {2}, std::move(events));
}

constexpr std::size_t kTurns = 25;
constexpr std::size_t kJobsOfATurn = 3;

void park_cancel_and_purge(const std::string& url, unsigned seed) {
  session s(url);
  std::mt19937 random(seed);
  const auto some_limit = [&random] { return "limit " + std::to_string(random() % 4); };
  for (std::size_t turn = 0; turn < kTurns; ++turn) {
    gate_changes changes;
    while (changes.parked.size() < kJobsOfATurn) changes.parked.push_back(limited("jobs", some_limit()));
    changes.parked.push_back(limited("purged", some_limit()));
    changes.parked.push_back(waiting("others", {"ends all", core::children_wait{1'000'000}}));
    changes.parked.back().msg.due = core::wall_clock_now() + static_cast<core::unix_ms>(random() % 50);
    change(s, changes);
    cancel(s, changes.parked.at(random() % kJobsOfATurn).job);
    if (turn % 2 == 0) session::must(s.purge("purged").second);
  }
  session::must(s.purge("purged").second);
}

TEST_F(postgresql_gates, many_connections_lose_no_permit_and_no_wake_up_and_never_deadlock) {
  constexpr unsigned kSenders = 4;
  one_.declare("jobs");
  gate_changes start = parking(waiting("parents", {"ends all", core::children_wait{kSenders * kTurns * kJobsOfATurn}}));
  start.kept = {{"ends all", "parent"}};
  change(one_, start);
  subscription parents(one_, "parents");
  std::atomic<int> failures{0};
  {
    std::vector<std::unique_ptr<session>> workers;
    while (workers.size() < 3) serve(*workers.emplace_back(std::make_unique<session>(url_)), failures);
    std::vector<std::future<void>> senders;
    for (unsigned seed = 0; seed < kSenders; ++seed) {
      senders.push_back(std::async(std::launch::async, park_cancel_and_purge, url_, seed));
    }
    for (std::future<void>& each : senders) each.get();
    EXPECT_EQ(parents.next().msg.id, start.parked.front().msg.id);
    const auto deadline = std::chrono::steady_clock::now() + kPatience;
    while (sql(url_, "SELECT count(*) FROM body WHERE queue = 'jobs'") != "0") {  // cancelled ones
      ASSERT_LT(std::chrono::steady_clock::now(), deadline);
    }
  }
  EXPECT_EQ(failures, 0);
  EXPECT_EQ(sql(url_,
                "SELECT sum(held), sum(waiting), (SELECT count(*) FROM permit), "
                "sum(resting) - (SELECT count(*) FROM rest), sum(entries) - (SELECT count(*) FROM entry) FROM gate"),
            "0|0|0|0|0");
  // A connection reports its counts when it ends.
  EXPECT_EQ(server().sql("SELECT sum(deadlocks) FROM pg_stat_database"), "0");
}

}  // namespace
}  // namespace leveret::test::postgresql_gates_test
