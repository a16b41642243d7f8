#include <gtest/gtest.h>

#include <algorithm>

#include "handlers/retry.hpp"
#include "settling/redelivery.hpp"
#include "settling/settling.hpp"
#include "worker/intake/start_window.hpp"
#include "worker/reporting/worker_report.hpp"

namespace policies_test {

using namespace leveret::core;
using std::chrono::milliseconds;

TEST(retry, backoff_is_full_jitter_below_the_doubled_base_and_the_cap) {
  const retry_policy policy;
  const random_source random = seeded_random(7);
  for (std::uint32_t n = 0; n < 40; ++n) {
    const std::int64_t most = n < 9 ? 1'000ll << n : 300'000;
    std::int64_t low = most;
    std::int64_t high = 0;
    for (int i = 0; i < 2'000; ++i) {
      const std::int64_t delay = backoff(policy, n, random).count();
      ASSERT_GE(delay, 0);
      ASSERT_LE(delay, most);
      low = std::min(low, delay);
      high = std::max(high, delay);
    }
    EXPECT_LT(low, most / 50) << "full jitter reaches down to nothing";
    EXPECT_GT(high, most - most / 50) << "and up to the limit";
  }
}

TEST(retry, the_line_beats_the_task_and_the_task_the_default) {
  const retry_policy policy;  // 3
  EXPECT_TRUE(may_retry(policy, 2, -1, -1));
  EXPECT_FALSE(may_retry(policy, 3, -1, -1));
  EXPECT_TRUE(may_retry(policy, 3, -1, 5));
  EXPECT_FALSE(may_retry(policy, 1, 1, 5));
  EXPECT_FALSE(may_retry(policy, 0, 0, 5));
}

namespace {
delivery returned(std::int32_t returns, std::vector<header> headers = {}) {
  delivery d;
  d.returns = returns;
  d.msg.headers = std::move(headers);
  return d;
}
}  // namespace

TEST(settling, jobs_that_the_broker_never_takes_again_are_dead_and_their_sender_knows) {
  planned plan;
  plan.counts.retried = 3;
  plan.what.publish.resize(2);
  message& never = plan.what.publish[1];
  never.id = "n";
  never.queue = "a#b";
  never.reply = "reply";
  never.data = body(std::string_view("{\"id\":\"m/4\",\"task\":\"t\",\"retry_count\":1}\n"));
  line_returner returner;
  give_up_publish(plan, 1, "no delays there", returner);
  EXPECT_EQ(plan.what.publish.size(), 1U);
  ASSERT_EQ(plan.what.dead.size(), 1U);
  EXPECT_EQ(plan.what.dead[0].id, "m/4");
  EXPECT_NE(plan.what.dead[0].record.find("no delays there"), std::string::npos) << plan.what.dead[0].record;
  ASSERT_EQ(plan.what.results.size(), 1U);
  EXPECT_EQ(plan.what.results[0].id, "m");
  EXPECT_EQ(plan.counts.dead, 1U);
  EXPECT_EQ(plan.counts.retried, 2U);
}

TEST(redelivery, a_message_runs_in_place_twice_and_then_moves_to_the_suspects) {
  for (const int n : {-1, 0, 1, 2}) EXPECT_EQ(on_return(returned(n), false, true, 3), redelivery_action::run) << n;
  EXPECT_EQ(on_return(returned(3), false, true, 3), redelivery_action::move_to_suspects);
  EXPECT_EQ(on_return(returned(9), false, false, 3), redelivery_action::run) << "an ordered queue has no suspects";
}

TEST(redelivery, a_return_that_the_broker_does_not_count_is_counted_in_a_copy) {
  for (const char* const before : {"0", "1", "2"}) {
    delivery d = returned(-1, {{kHeaderCrashes, before}});
    EXPECT_EQ(on_return(d, false, true, 3), redelivery_action::run);
    d.redelivered = true;
    EXPECT_EQ(on_return(d, false, true, 3),
              before[0] == '2' ? redelivery_action::move_to_suspects : redelivery_action::count_return);
  }
}

TEST(redelivery, a_job_that_may_start_once_is_dead_when_it_may_have_begun) {
  const header once{kHeaderMaxCrashes, "1"};
  EXPECT_EQ(on_return(returned(0, {once}), false, true, 3, false), redelivery_action::run);
  EXPECT_EQ(on_return(returned(1, {once}), false, true, 3, false), redelivery_action::dead_crashed);
  // Where a worker notes that a job begins, one that came back without the note has not.
  EXPECT_EQ(on_return(returned(1, {once}), false, true, 3), redelivery_action::run);
  EXPECT_EQ(on_return(returned(1, {once, {kHeaderBegun, "1"}}), false, true, 3), redelivery_action::dead_crashed);
}

TEST(redelivery, a_job_may_have_its_own_number_of_crashes) {
  const header single{kHeaderSuspect, kSuspectSingle};
  EXPECT_EQ(on_return(returned(3, {single, {kHeaderMaxCrashes, "5"}}), true, false, 3), redelivery_action::run);
  EXPECT_EQ(on_return(returned(2, {single, {kHeaderMaxCrashes, "2"}}), true, false, 3),
            redelivery_action::dead_crashed);
}

TEST(redelivery, a_suspect_batch_is_split_at_its_first_crash) {
  EXPECT_EQ(on_return(returned(0, {{kHeaderSuspect, kSuspectBatch}}), true, false, 3), redelivery_action::run);
  EXPECT_EQ(on_return(returned(1, {{kHeaderSuspect, kSuspectBatch}}), true, false, 3),
            redelivery_action::split_into_singles);
}

TEST(redelivery, a_single_suspect_is_dead_after_max_crashes_also_those_before_a_clean_return) {
  const header single{kHeaderSuspect, kSuspectSingle};
  EXPECT_EQ(on_return(returned(2, {single}), true, false, 3), redelivery_action::run);
  EXPECT_EQ(on_return(returned(3, {single}), true, false, 3), redelivery_action::dead_crashed);
  EXPECT_EQ(on_return(returned(1, {single, {kHeaderCrashes, "1"}}), true, false, 3), redelivery_action::run);
  EXPECT_EQ(on_return(returned(1, {single, {kHeaderCrashes, "2"}}), true, false, 3), redelivery_action::dead_crashed);
}

namespace {
constexpr std::chrono::duration<double> kFast{0.001};
}

TEST(start_window, restarts_at_one_after_an_unclean_end_and_grows_while_it_is_used_up) {
  start_window w(64, 4);
  EXPECT_EQ(w.size(), 4u) << "one message a thread";
  EXPECT_FALSE(w.settled(3, kFast)) << "there was room for more";
  for (const std::uint32_t next : {16u, 25u}) {
    EXPECT_TRUE(w.settled(w.size(), kFast));
    EXPECT_EQ(w.size(), next);
  }
  EXPECT_FALSE(w.settled(64, kFast)) << "no more than the worker finishes in a moment";
  EXPECT_TRUE(w.unclean());
  EXPECT_EQ(w.size(), 1u);
  EXPECT_FALSE(w.unclean());
  EXPECT_TRUE(w.settled(1, kFast));
  EXPECT_EQ(w.size(), 4u);
}

TEST(start_window, takes_slow_jobs_one_a_thread_and_quick_ones_ahead) {
  start_window w(64, 8);
  for (int i = 0; i < 20; ++i) (void)w.settled(w.size(), std::chrono::seconds(5));
  EXPECT_EQ(w.size(), 8u);
  for (int i = 0; i < 60; ++i) (void)w.settled(w.size(), std::chrono::microseconds(50));
  EXPECT_EQ(w.size(), 64u);
}

TEST(start_window, leaves_to_others_what_it_does_not_use) {
  start_window w(64, 2);
  for (int i = 0; i < 10; ++i) (void)w.settled(w.size(), std::chrono::microseconds(50));
  EXPECT_EQ(w.size(), 64u);
  EXPECT_FALSE(w.unused(40));
  EXPECT_TRUE(w.unused(3));
  EXPECT_EQ(w.size(), 6u);
  EXPECT_TRUE(w.unused(0));
  EXPECT_EQ(w.size(), 2u);
}

TEST(start_window, follows_what_the_threads_turn_out_to_run) {
  start_window w(64, 50);
  EXPECT_TRUE(w.too_many(3));
  EXPECT_EQ(w.size(), 3u) << "jobs that keep their thread";
  EXPECT_TRUE(w.too_few());
  EXPECT_EQ(w.size(), 6u) << "jobs that leave it while they wait";
}

TEST(worker_report, gives_the_tasks_of_a_worker_until_it_has_stopped) {
  worker_facts facts;
  facts.tasks = R"(add, say "hi")";
  facts.measures = R"({"state":"stopped","tasks":"other"})";
  EXPECT_EQ(tasks_of_live_worker(worker_report(facts)), facts.tasks);
  facts.stopped = true;
  EXPECT_EQ(tasks_of_live_worker(worker_report(facts)), std::nullopt);
}

TEST(worker_report, is_read_as_json) {
  EXPECT_EQ(tasks_of_live_worker(R"({ "pid": 7, "tasks": "add" })"), "add");
  for (const char* none : {R"({"tasks":"add", "state": "stopped"})", R"({"tasks":7})", R"({"tasks":"ad)", "[]", ""}) {
    EXPECT_EQ(tasks_of_live_worker(none), std::nullopt) << none;
  }
}

}  // namespace policies_test
