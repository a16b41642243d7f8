// The SQLite transport within one process: order, windows, ends, results, dead jobs, due times, growth.
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <string>
#include <vector>

#include "cpp/support/folder.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/repair/upkeep.hpp"

namespace leveret::core::sqlite_test {
namespace {

using test::body_of;
using test::folder;
using test::make_message;
using test::make_messages;
using test::results;
using test::session;
using test::subscription;

window messages(std::uint32_t count) {
  window w;
  w.messages = count;
  return w;
}

std::vector<std::string> bodies_of(const std::vector<delivery>& ds) {
  std::vector<std::string> out;
  for (const delivery& d : ds) out.push_back(body_of(d));
  return out;
}

result_chunk chunk(const std::string& id, const std::string& reply, std::uint32_t line,
                   const std::string& data = "r\n") {
  return {id, reply, line, line, data};
}

TEST(sqlite, no_statement_that_runs_per_message_or_per_wake_scans_or_sorts) {
  const folder f;
  const auto plans = sqlite::query_plans(f.file());
  EXPECT_GT(plans.size(), 30u);
  for (const auto& [name, plan] : plans) {
    // Walking an index or a table from its one end is a SCAN too; those are bounded by their LIMIT and named here.
    const bool walks = name == "first due" || name == "last fact";
    if (!walks) {
      EXPECT_EQ(plan.find("SCAN"), std::string::npos) << name << ":\n" << plan;
    }
    EXPECT_EQ(plan.find("TEMP B-TREE"), std::string::npos) << name << ":\n" << plan;
  }
}

TEST(sqlite, a_lease_behind_many_waiting_leased_and_delayed_messages_keeps_order_and_counts) {
  const folder f;
  session s(f.url());
  s.declare("q");
  std::vector<message> all = make_messages("q", 3000);
  for (std::size_t i = 0; i < 500; ++i) {
    all.push_back(make_message("q", "later\n"));
    all.back().due = s.loop().wall() + 3'600'000;
  }
  s.must_publish(std::move(all));
  subscription c(s, "q", messages(1000));
  std::vector<delivery> got = c.next(1000);
  queue_stats now = s.queue("q");
  EXPECT_EQ(now.ready, 2000u);
  EXPECT_EQ(now.ready_jobs, 2000u);
  EXPECT_EQ(now.running, 1000u);
  EXPECT_EQ(now.delayed, 500u);
  EXPECT_EQ(now.consumers, 1u);
  std::vector<settlement> ends;
  for (const delivery& d : got) {
    ends.emplace_back();
    ends.back().token = d.token;
  }
  for (const settle_outcome& o : s.settle(std::move(ends))) ASSERT_EQ(o.status, settle_status::settled);
  EXPECT_EQ(body_of(c.next()), "1000\n");
}

TEST(sqlite, notices_of_one_transaction_share_a_message_unless_they_are_fenced_signed_or_large) {
  const folder f;
  session s(f.url());
  s.declare("q");
  const std::string large = std::string(64u << 10, 'x') + "\n";
  const std::vector<std::string> notices = {"a\n", "fenced\n", "b\n", "signed\n", "c\n", large};
  s.must_publish(make_messages("q", notices.size()));
  subscription c(s, "q", messages(10));
  std::vector<settlement> ends(notices.size());
  for (std::size_t i = 0; i < ends.size(); ++i) {
    ends[i].token = c.next().token;
    ends[i].notices = {make_message("ended", notices[i]), make_message("other", "o\n")};
  }
  ends[1].token = ends[0].token;
  ends[3].notices[0].headers = {{"signature", "s"}};
  ASSERT_EQ(s.settle(std::move(ends))[1].status, settle_status::fenced);
  EXPECT_EQ(s.queue("other").ready, 1u);
  EXPECT_EQ(s.queue("other").ready_jobs, 5u);
  ASSERT_EQ(s.queue("ended").ready, 4u);
  subscription heard(s, "ended", messages(10));
  EXPECT_EQ(bodies_of(heard.next(4)), (std::vector<std::string>{"a\nb\n", "signed\n", "c\n", large}));
}

TEST(sqlite, programs_that_take_turns_at_publishing_keep_the_order_of_the_queue) {
  const folder f;
  session first(f.url());
  session second(f.url());
  first.declare("q");
  // Each goes on with the numbers it has reserved, or must see that the other has reserved since.
  const std::vector<std::size_t> turns = {1, 700, 1, 1, 700, 3, 1024, 1, 1, 2000, 2, 5};
  std::vector<std::string> wanted;
  for (std::size_t turn = 0; turn < turns.size(); ++turn) {
    std::vector<message> run;
    for (std::size_t i = 0; i < turns[turn]; ++i) {
      wanted.push_back(std::to_string(wanted.size()) + "\n");
      run.push_back(make_message("q", wanted.back()));
    }
    (turn % 2 == 0 ? first : second).must_publish(std::move(run));
  }
  subscription c(first, "q", messages(static_cast<std::uint32_t>(wanted.size())));
  EXPECT_EQ(bodies_of(c.next(wanted.size())), wanted);
  EXPECT_TRUE(sqlite::examine(f.file()).damage.empty());
}

TEST(sqlite, a_small_commit_leaves_the_page_of_the_counter_alone) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  const auto before = std::filesystem::file_size(f.file() + "-wal");
  for (int i = 0; i < 10; ++i) s.must_publish(make_messages("q", 1));
  // Four pages a commit: the body, its id, its place, the counts.
  EXPECT_EQ((std::filesystem::file_size(f.file() + "-wal") - before) / (sqlite::kPageSize + 24), 40u);
}

TEST(sqlite, a_released_message_returns_to_its_old_place_uncharged) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 5));
  std::vector<delivery> first;
  {
    subscription c(s, "q", messages(3));
    first = c.next(3);
    EXPECT_EQ(bodies_of(first), (std::vector<std::string>{"0\n", "1\n", "2\n"}));
    c.unsubscribe();
  }
  ASSERT_FALSE(s.release({first[1].token, first[0].token}));
  subscription c(s, "q", messages(4));
  const std::vector<delivery> then = c.next(4);
  EXPECT_EQ(bodies_of(then), (std::vector<std::string>{"0\n", "1\n", "3\n", "4\n"}));
  for (const delivery& d : then) EXPECT_EQ(d.returns, 0);
  EXPECT_EQ(s.settle(first[2]).status, settle_status::settled);
  EXPECT_EQ(s.settle(first[0]).status, settle_status::fenced) << "its token ended with the release";
}

TEST(sqlite, the_window_bounds_messages_and_bytes_and_opens_again) {
  const folder f;
  session s(f.url());
  s.declare("q");
  std::vector<message> all;
  for (int i = 0; i < 10; ++i) all.push_back(make_message("q", std::string(100, static_cast<char>('a' + i))));
  s.must_publish(std::move(all));
  window w;
  w.messages = 5;
  w.bytes = 250;
  subscription c(s, "q", w);
  std::vector<delivery> got = c.next(2);
  EXPECT_EQ(s.queue("q").running, 2u);
  EXPECT_EQ(s.settle(got[0]).status, settle_status::settled);
  EXPECT_EQ(body_of(c.next())[0], 'c');
  w.bytes = 10;  // smaller than any message: still one at a time
  c.resize(w);
  EXPECT_EQ(s.settle(got[1]).status, settle_status::settled);
  EXPECT_EQ(s.queue("q").running, 1u);
  w.bytes = 1000;
  w.messages = 4;
  c.resize(w);
  EXPECT_EQ(body_of(c.next(3).back())[0], 'f');
  EXPECT_EQ(s.queue("q").running, 4u);
}

TEST(sqlite, a_message_published_again_with_its_id_is_there_once) {
  const folder f;
  session s(f.url());
  s.declare("q");
  const message m = make_message("q", "x\n");
  for (int i = 0; i < 3; ++i) EXPECT_EQ(s.publish(m).status, publish_status::accepted);
  EXPECT_EQ(s.queue("q").ready, 1u);
  subscription c(s, "q");
  const delivery d = c.next();
  EXPECT_EQ(s.publish(m).status, publish_status::accepted) << "running, so there";
  EXPECT_EQ(s.queue("q").ready, 0u);
  EXPECT_EQ(s.settle(d).status, settle_status::settled);
  EXPECT_EQ(s.publish(m).status, publish_status::accepted);
  EXPECT_EQ(c.next().msg.id, m.id);
}

TEST(sqlite, a_message_keeps_all_that_it_carries) {
  const folder f;
  session s(f.url());
  s.declare("q");
  message m = make_message("q", std::string("a\0b\n", 4));
  m.reply = "reply-1";
  m.priority = 7;
  m.jobs = 3;
  m.due = 1'000;
  m.headers = {{"x-leveret-a", "1"}, {"empty", ""}, {std::string("n\0l", 3), std::string(70'000, 'v')}};
  EXPECT_EQ(s.publish(m).status, publish_status::accepted);
  subscription c(s, "q");
  const message got = c.next().msg;
  EXPECT_EQ(got.id, m.id);
  EXPECT_EQ(got.queue, "q");
  EXPECT_EQ(got.data.view(), m.data.view());
  EXPECT_EQ(got.reply, m.reply);
  EXPECT_EQ(got.priority, m.priority);
  EXPECT_EQ(got.jobs, m.jobs);
  EXPECT_EQ(got.due, m.due);
  ASSERT_EQ(got.headers.size(), 3u);
  for (std::size_t i = 0; i < 3; ++i) {
    EXPECT_EQ(got.headers[i].name, m.headers[i].name);
    EXPECT_EQ(got.headers[i].value, m.headers[i].value);
  }
}

TEST(sqlite, refuses_what_cannot_be_published_and_takes_its_neighbours) {
  const folder f;
  transport_limits lim;
  lim.max_message_bytes = 10;
  session s(f.url(), lim);
  s.declare("q");
  std::vector<message> all;
  all.push_back(make_message("q", "0123456789"));
  all.push_back(make_message("q", "0123456789a"));
  all.push_back(make_message("nowhere", "x\n"));
  all.push_back(make_message("q", "y\n"));
  const auto outcomes = s.publish(std::move(all));
  EXPECT_EQ(outcomes[0].status, publish_status::accepted);
  EXPECT_EQ(outcomes[1].status, publish_status::refused);
  EXPECT_NE(outcomes[1].why.text.find("11 bytes, the limit is 10"), std::string::npos) << outcomes[1].why.text;
  EXPECT_EQ(outcomes[2].status, publish_status::refused);
  EXPECT_EQ(outcomes[2].why.code, errc::not_found);
  EXPECT_NE(outcomes[2].why.text.find("nowhere"), std::string::npos);
  EXPECT_EQ(outcomes[3].status, publish_status::accepted);
  EXPECT_EQ(s.queue("q").ready, 2u);
  EXPECT_TRUE(s.try_declare("q.dead")) << "a reserved name";
}

TEST(sqlite, an_unknown_queue_ends_its_subscription) {
  const folder f;
  session s(f.url());
  subscription c(s, "nowhere");
  EXPECT_EQ(c.ended().code, errc::not_found);
}

TEST(sqlite, one_settle_stores_results_retries_and_dead_jobs_and_ends_the_message) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.declare("other");
  const message m = make_message("q", "1\n2\n3\n");
  s.must_publish({m});
  results watched(s, "me");
  subscription c(s, "q", messages(1));
  settlement all;
  all.token = c.next().token;
  all.final = false;
  all.results = {chunk(m.id, "me", 1)};
  all.dead = {{"q", "not yet", "{}"}};
  EXPECT_EQ(s.settle(all).status, settle_status::settled);
  EXPECT_EQ(s.queue("q").dead, 0u) << "a part only stores results";
  EXPECT_EQ(watched.wait(1).at(0).first_line, 1u);
  EXPECT_EQ(s.queue("q").running, 1u);
  all.final = true;
  all.results = {chunk(m.id, "me", 2, "two\n"), chunk(m.id, "elsewhere", 2)};
  all.publish = {make_message("q", "again\n"), make_message("other", "moved\n")};
  all.dead = {{"q", m.id + "/3", R"({"id":"x"})"}};
  EXPECT_EQ(s.settle(all).status, settle_status::settled);
  const auto got = watched.wait(2);
  EXPECT_EQ(got[1].data, "two\n");
  EXPECT_EQ(got[1].id, m.id);
  EXPECT_EQ(got[1].reply, "me");
  EXPECT_EQ(body_of(c.next()), "again\n");
  EXPECT_EQ(s.queue("other").ready, 1u);
  EXPECT_EQ(s.queue("q").dead, 1u);
  EXPECT_EQ(s.fetch({m.id, "no such"}).size(), 3u);
  // Late: everything in it is left undone.
  all.results = {chunk(m.id, "me", 9)};
  EXPECT_EQ(s.settle(all).status, settle_status::fenced);
  EXPECT_EQ(s.fetch({m.id}).size(), 3u);
  EXPECT_EQ(s.queue("q").dead, 1u);
}

TEST(sqlite, a_settle_that_publishes_its_own_message_to_another_queue_moves_it) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.declare("q.suspects");
  const message m = make_message("q", "x\n");
  s.must_publish({m});
  subscription c(s, "q");
  settlement move;
  move.token = c.next().token;
  move.publish = {m};
  move.publish[0].queue = "q.suspects";
  EXPECT_EQ(s.settle(move).status, settle_status::settled);
  subscription suspects(s, "q.suspects");
  EXPECT_EQ(suspects.next().msg.id, m.id);
}

TEST(sqlite, one_id_in_two_queues_is_two_messages) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.declare("p");
  message m = make_message("q", "x\n");
  EXPECT_EQ(s.publish(m).status, publish_status::accepted);
  m.queue = "p";
  EXPECT_EQ(s.publish(m).status, publish_status::accepted);
  EXPECT_EQ(s.queue("q").ready, 1u);
  EXPECT_EQ(s.queue("p").ready, 1u);
}

TEST(sqlite, results_stored_before_the_watch_come_first_and_stay) {
  const folder f;
  session worker(f.url());
  session client(f.url());
  worker.declare("q");
  worker.must_publish(make_messages("q", 1));
  subscription c(worker, "q");
  settlement part;
  part.token = c.next().token;
  part.final = false;
  for (std::uint32_t i = 1; i <= 1000; ++i) part.results.push_back(chunk("m", "me", i, std::string(5000, 'r')));
  EXPECT_EQ(worker.settle(part).status, settle_status::settled);
  results watched(client, "me");
  watched.wait(1000);
  part.results = {chunk("m", "me", 1001)};
  EXPECT_EQ(worker.settle(part).status, settle_status::settled);
  const auto got = watched.wait(1001);
  for (std::uint32_t i = 0; i <= 1000; ++i) ASSERT_EQ(got[i].first_line, i + 1);
  session another(f.url());
  EXPECT_EQ(results(another, "me").wait(1001).size(), 1001u) << "they stay for others to watch";
}

TEST(sqlite, results_past_their_cap_or_time_are_dropped_the_oldest_first) {
  const folder f;
  transport_limits lim;
  lim.result_cap_bytes = 10'000;
  session s(f.url(), lim);
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  subscription c(s, "q");
  settlement part;
  part.token = c.next().token;
  part.final = false;
  for (std::uint32_t i = 1; i <= 30; ++i) part.results.push_back(chunk("m", "me", i, std::string(1000, 'r')));
  EXPECT_EQ(s.settle(part).status, settle_status::settled);
  const auto kept = s.fetch({"m"});
  ASSERT_EQ(kept.size(), 10u);
  EXPECT_EQ(kept[0].first_line, 21u);
  c.unsubscribe();

  lim.result_ttl = std::chrono::seconds(-1);
  session short_lived(f.url(), lim);
  short_lived.must_publish({make_message("q", "x\n")});
  subscription d(short_lived, "q");
  part.token = d.next().token;
  part.results = {chunk("n", "me", 1)};
  EXPECT_EQ(short_lived.settle(part).status, settle_status::settled);
  EXPECT_EQ(short_lived.fetch({"m"}).size(), 10u);
  EXPECT_TRUE(short_lived.fetch({"n"}).empty()) << "it has run out, although older ones have not";
}

TEST(sqlite, at_the_cap_the_records_of_a_message_wait_for_its_last_result) {
  const folder f;
  transport_limits lim;
  lim.result_cap_bytes = 10'000;
  session s(f.url(), lim);
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  subscription c(s, "q");
  settlement part;
  part.token = c.next().token;
  part.final = false;
  for (std::uint32_t i = 1; i <= 8; ++i) {
    part.results = {chunk("m", "me", i, std::string(1000, 'r'))};
    part.records = {record_chunk("m", i, i, std::string(1000, 'r'))};
    EXPECT_EQ(s.settle(part).status, settle_status::settled);
  }
  EXPECT_EQ(s.fetch({"m"}).size(), 2u);
  EXPECT_EQ(s.fetch({record_id("m")}).size(), 8u);
  part.results = {chunk("n", "me", 1, std::string(2000, 'r'))};
  part.records.clear();
  EXPECT_EQ(s.settle(part).status, settle_status::settled);
  EXPECT_TRUE(s.fetch({"m", record_id("m")}).empty());
  EXPECT_EQ(s.fetch({"n"}).size(), 1u);
}

TEST(sqlite, dead_jobs_are_listed_in_pages_and_purged) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.declare("p");
  s.must_publish(make_messages("q", 1));
  subscription c(s, "q", messages(1));
  settlement end;
  end.token = c.next().token;
  for (int i = 0; i < 25; ++i) end.dead.push_back({"q", std::to_string(i), "{\"n\":" + std::to_string(i) + "}"});
  end.dead.push_back({"p", "other", "{}"});
  EXPECT_EQ(s.settle(end).status, settle_status::settled);
  std::string cursor;
  int seen = 0;
  bool more = true;
  while (more) {
    const auto [page, why] = s.dead("q", cursor, 10);
    ASSERT_FALSE(why);
    for (const browse_entry& e : page.entries) {
      EXPECT_EQ(e.id, std::to_string(seen));
      EXPECT_EQ(e.record, "{\"n\":" + std::to_string(seen) + "}");
      EXPECT_EQ(e.queue, "q");
      ++seen;
      cursor = e.cursor;
    }
    more = page.more;
  }
  EXPECT_EQ(seen, 25);
  EXPECT_EQ(s.dead("nowhere", "", 10).second->code, errc::not_found);
  EXPECT_EQ(s.dead("q", "what", 10).second->code, errc::invalid_argument);
  s.must_publish(make_messages("q", 0));
  EXPECT_EQ(s.purge("q.dead").first, 25u);
  EXPECT_EQ(s.queue("q").dead, 0u);
  EXPECT_EQ(s.queue("p").dead, 1u);
}

TEST(sqlite, a_purge_removes_what_waits_and_leaves_what_runs) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.declare("p");
  std::vector<message> all = make_messages("q", 2500);
  for (int i = 0; i < 1200; ++i) {
    all.push_back(make_message(i % 2 == 0 ? "q" : "p", "later\n"));
    all.back().due = s.loop().wall() + 3'600'000;
  }
  s.must_publish(std::move(all));
  subscription c(s, "q", messages(1));
  const delivery running = c.next();
  const auto [removed, why] = s.purge("q");
  ASSERT_FALSE(why);
  EXPECT_EQ(removed, 2499u + 600u);
  const queue_stats q = s.queue("q");
  EXPECT_EQ(q.ready, 0u);
  EXPECT_EQ(q.ready_jobs, 0u);
  EXPECT_EQ(q.delayed, 0u);
  EXPECT_EQ(q.running, 1u);
  EXPECT_EQ(s.queue("p").delayed, 600u);
  EXPECT_EQ(s.settle(running).status, settle_status::settled);
  EXPECT_EQ(s.purge("nowhere").second->code, errc::not_found);
}

TEST(sqlite, a_delayed_message_comes_when_it_is_due_and_at_the_end) {
  const folder f;
  const std::string url = f.url() + "?durability=normal";  // so that no slow disk is timed
  session s(url);
  session other(url);
  s.declare("q");
  subscription c(s, "q", messages(20));
  message late = make_message("q", "late\n");
  late.due = s.loop().wall() + 1'000;
  EXPECT_EQ(other.publish(late).status, publish_status::accepted);
  s.must_publish({make_message("q", "now\n")});
  const bool was_first = s.loop().wall() < late.due;  // unless the machine was busy for all this time
  std::vector<std::string> bodies = bodies_of(c.next(2));
  EXPECT_GE(s.loop().wall(), late.due);
  if (!was_first) std::sort(bodies.rbegin(), bodies.rend());
  EXPECT_EQ(bodies, (std::vector<std::string>{"now\n", "late\n"}));

  // When it is due, not when it is polled for: polls are 200 ms apart or more, so nine messages, each published when
  // the one before had come and stored before it is due, take 1.6 s by them. A busy machine needs several tries.
  using clock = std::chrono::steady_clock;
  constexpr std::chrono::milliseconds kByPolls{1'600};
  const clock::time_point give_up = clock::now() + test::kPatience;
  unix_ms ahead = 50;
  bool by_time = false;
  while (!by_time && clock::now() < give_up) {
    bool stored_in_time = true;
    std::vector<delivery> got;
    const clock::time_point start = clock::now();
    for (int i = 0; i < 9; ++i) {
      late = make_message("q", "late\n");
      late.due = s.loop().wall() + ahead;
      EXPECT_EQ(other.publish(late).status, publish_status::accepted);
      if (s.loop().wall() >= late.due) stored_in_time = false;
      got.push_back(c.next());
      EXPECT_GE(s.loop().wall(), late.due);
    }
    by_time = stored_in_time && clock::now() - start < kByPolls;
    if (!stored_in_time) ahead = 100;
    for (const delivery& d : got) EXPECT_EQ(s.settle(d).status, settle_status::settled);
  }
  EXPECT_TRUE(by_time);
}

TEST(sqlite, list_of_queues_names_all) {
  const folder f;
  session s(f.url());
  EXPECT_TRUE(s.stats("").empty());
  s.declare("b");
  s.declare("a");
  s.declare("b");
  const auto all = s.stats("");
  ASSERT_EQ(all.size(), 2u);
  EXPECT_EQ(all[0].queue, "a");
  EXPECT_EQ(all[1].consumers, 0u);
}

TEST(sqlite, a_close_gives_back_uncharged_ends_subscriptions_and_answers_everything) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 3));
  auto closing = std::make_unique<session>(f.url());
  subscription c(*closing, "q", messages(2));
  c.next(2);
  int answers = 0;
  closing->transport().publish(make_messages("q", 1), closing->loop().now() + test::kPatience,
                               [&answers](const std::vector<publish_outcome>& o) {
                                 ++answers;
                                 EXPECT_EQ(o.at(0).status, publish_status::accepted);
                               });
  closing->close();
  closing->close();
  closing->transport().publish(make_messages("q", 2), closing->loop().now(),
                               [&answers](const std::vector<publish_outcome>& o) {
                                 ++answers;
                                 EXPECT_EQ(o.at(1).status, publish_status::refused);
                                 EXPECT_EQ(o.at(1).why.code, errc::closed);
                               });
  EXPECT_EQ(closing->transport().how_it_is().state, health_state::closed);
  closing->destroy();
  EXPECT_EQ(answers, 2);
  EXPECT_EQ(c.ended().code, errc::closed);
  subscription then(s, "q", messages(4));
  for (const delivery& d : then.next(4)) EXPECT_EQ(d.returns, 0);
}

TEST(sqlite, destroying_without_close_gives_back_too) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  {
    auto gone = std::make_unique<session>(f.url());
    subscription c(*gone, "q");
    c.next();
    gone->destroy();
  }
  subscription c(s, "q");
  EXPECT_EQ(c.next().returns, 0);
}

TEST(sqlite, the_write_ahead_log_is_checkpointed_while_it_grows) {
  const folder f;
  session s(f.url());
  s.declare("q");
  for (int i = 0; i < 40; ++i) {
    std::vector<message> batch;
    for (int j = 0; j < 16; ++j) batch.push_back(make_message("q", std::string(64 << 10, 'x')));
    s.must_publish(std::move(batch));
  }
  EXPECT_LT(std::filesystem::file_size(f.file() + "-wal"), 24u << 20) << "40 MiB were written";
  EXPECT_GT(std::filesystem::file_size(f.file()), 24u << 20);
}

TEST(sqlite, a_settle_of_a_delivery_that_was_given_to_another_is_fenced) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  session late(f.url());
  subscription first(late, "q", messages(1));
  const delivery old = first.next();
  // As another process does that takes this one for dead; this one has not noticed.
  sqlite::connection db(f.file());
  db.busy_timeout(60'000);
  db.execute(
      "BEGIN IMMEDIATE;"
      "INSERT INTO ready(queue, seq, msg, jobs, bytes, returns) SELECT queue, seq, msg, jobs, bytes, returns + 1 FROM "
      "leased;"
      "DELETE FROM leased; UPDATE queue SET ready = ready + 1, running = 0; COMMIT");
  db.close();
  subscription second(s, "q", messages(1));
  const delivery now = second.next();
  EXPECT_EQ(now.msg.id, old.msg.id);
  EXPECT_EQ(late.settle(old).status, settle_status::fenced);
  EXPECT_EQ(s.settle(now).status, settle_status::settled);
}

TEST(sqlite, files_are_for_their_owner_only_and_reopened_as_they_were) {
  const folder f;
  {
    session s(f.url());
    s.declare("q");
    s.must_publish(make_messages("q", 2));
    EXPECT_EQ(s.transport().where(), f.file());
  }
  for (const char* suffix : {"", "-wal", "-bell"}) {
    struct stat about{};
    ASSERT_EQ(::stat((f.file() + suffix).c_str(), &about), 0) << suffix;
    EXPECT_EQ(about.st_mode & 0777, 0600u) << suffix;
  }
  session s(f.url() + "?durability=normal");
  EXPECT_EQ(s.queue("q").ready, 2u);
}

}  // namespace
}  // namespace leveret::core::sqlite_test
