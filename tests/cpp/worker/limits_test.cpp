// Limits over all workers: the real tracker and memory store, in virtual time.
#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"

namespace leveret::core::limits_test {
namespace {

using simulation::kOrderedQueue;
using simulation::kQueue;
using simulation::worker_process;
using std::chrono::milliseconds;
using namespace std::chrono_literals;

constexpr const char* kPermitQueue = "work.with-permit";

struct attempt {
  std::string task;
  std::string key;  // the first argument
  std::string job;
  milliseconds start;
};

/// The first argument of a job is its key. A job with the key "fails" is retried once, one with "waits" sleeps for a
/// minute, and one with "kills" takes its worker down.
struct limits : testing::Test {
  limits() {
    settings.threads = 8;
    settings.time = 100ms;
    settings.held = {64, 1U << 25U};
    settings.limits = true;
    declare_queue(kQueue);
  }

  void TearDown() override {
    for (const auto& each : workers) {
      if (each->gone || !all_end) continue;
      EXPECT_EQ(each->decisions->gate_notes(), 0U);
    }
    EXPECT_TRUE(!all_end || permits_held() == 0);
  }

  void declare_queue(const std::string& name) {
    sender->declare(name, [](transport::declared, const maybe_failure&) {});
  }

  /// The next workers have these tasks, with these limits.
  void deploy(const std::map<std::string, std::string>& tasks) {
    registry& into = deployments.emplace_back();
    for (const auto& [name, list] : tasks) {
      const std::string signature = R"({"limits":[)" + list + "]}";
      leveret_task task{};
      task.size = sizeof task;
      task.name = {name.data(), name.size()};
      task.signature = {signature.data(), signature.size()};
      task.max_retries = -1;
      task.state = this;
      task.call = [](void* self, leveret_call* call) { return static_cast<limits*>(self)->handle(*call); };
      ASSERT_EQ(into.add(task, "test"), "");
    }
  }

  leveret_outcome handle(leveret_call& call) {
    const std::size_t from = call.line.find("[\"") + 2;
    const std::string key(call.line.substr(from, call.line.find('"', from) - from));
    const std::string job(call.job_id);
    const bool first = std::none_of(attempts.begin(), attempts.end(), [&](const attempt& a) { return a.job == job; });
    attempts.push_back({std::string(call.job->task), key, job, now() - settings.time});
    if (key == "kills") seen.kill_current();
    if (!first || (key != "fails" && key != "waits")) return LEVERET_SUCCEEDED;
    call.delay_ms = 60'000;
    if (key == "waits") {
      const std::string gate = steps_gate(job, 0);
      call.next.emplace().wait = job_wait{gate, {gate}, events.wall() + 60'000};
    }
    return LEVERET_RETRY_AFTER;
  }

  worker_process& start_worker() {
    workers.push_back(std::make_unique<worker_process>(url, events.now(), deployments.back(), dice, settings, seen));
    return *workers.back();
  }
  void replace_workers(const std::map<std::string, std::string>& tasks) {
    for (const auto& each : workers) each->stop(1min);
    pass(settings.time + 1ms);
    deploy(tasks);
    start_worker();
  }

  static std::string lines(const std::string& task, const std::string& key, int jobs = 1,
                           const std::string& more = "") {
    const std::string line = R"({"task":")" + task + R"(","args":[")" + key + R"("],"retry_count":0)" + more + "}\n";
    std::string all;
    for (int i = 0; i < jobs; ++i) all += line;
    return all;
  }
  std::string send(const std::string& text, const std::string& queue = kQueue, std::vector<header> headers = {}) {
    message m;
    m.id = make_message_id(events.wall(), [this] { return dice.bits(); });
    m.queue = queue;
    m.data = body(text);
    m.jobs = static_cast<std::uint32_t>(std::count(text.begin(), text.end(), '\n'));
    m.headers = std::move(headers);
    sender->publish({m}, events.now() + 1s, [](const std::vector<publish_outcome>& outcomes) {
      EXPECT_EQ(outcomes.front().status, publish_status::accepted) << outcomes.front().why.text;
    });
    return m.id;
  }

  void pass(milliseconds time) {
    const loop::clock::time_point end = events.now() + time;
    for (;;) {
      std::vector<manual_loop*> loops{&events};
      for (const auto& each : workers) {
        if (each->drained && !std::exchange(each->gone, true)) each->broker.close(each->l.now());
        if (!each->gone) loops.push_back(&each->l);
      }
      bool ran = false;
      loop::clock::time_point next = end;
      for (manual_loop* const l : loops) {
        ran = l->run_one() || ran;
        next = std::min(next, l->next_timer().value_or(end));
      }
      for (const auto& each : workers) most_notes = std::max(most_notes, each->decisions->gate_notes());
      if (ran) continue;
      if (events.now() == end) return;
      for (manual_loop* const l : loops) l->pass_to(next);
    }
  }
  [[nodiscard]] milliseconds now() const { return std::chrono::duration_cast<milliseconds>(events.now() - begin); }

  /// The most attempts of a task or key that have started in any such span. With the time of a job: that ran together.
  [[nodiscard]] std::size_t most_within(milliseconds span, const std::string& of = "") const {
    const std::vector<milliseconds> all = starts(of);
    std::size_t most = 0;
    for (auto first = all.begin(); first != all.end(); ++first) {
      most = std::max(most, static_cast<std::size_t>(std::lower_bound(first, all.end(), *first + span) - first));
    }
    return most;
  }
  [[nodiscard]] std::vector<milliseconds> starts(const std::string& of) const {
    std::vector<milliseconds> all;
    for (const attempt& a : attempts) {
      if (of.empty() || a.task == of || a.key == of) all.push_back(a.start);
    }
    return all;
  }
  queue_stats stats(const std::string& queue) {
    queue_stats found;
    sender->stats(queue, [&](const std::vector<queue_stats>& all, const maybe_failure&) { found = all.at(0); });
    events.run_until_idle();
    return found;
  }
  std::uint64_t permits_held() {
    std::uint64_t held = 0;
    sender->gates()->read_gates({{}, {}, "limit "}, [&](const std::vector<gate_info>& gates, const maybe_failure&) {
      for (const gate_info& gate : gates) held += gate.held;
    });
    events.run_until_idle();
    return held;
  }

  const std::string url = "memory://limits-" + make_message_id(0, system_random());
  manual_loop events;
  const loop::clock::time_point begin = events.now();
  const std::unique_ptr<transport> sender = open_memory(url, events, {});
  simulation::dice dice{1};
  simulation::plan settings;
  simulation::journal seen;
  std::deque<registry> deployments;
  std::vector<std::unique_ptr<worker_process>> workers;
  std::vector<attempt> attempts;
  std::size_t most_notes = 0;
  bool all_end = true;
};

constexpr const char* kOne = R"({"most":1})";
constexpr const char* kTwoOfKey = R"({"most":2,"key":"k","position":0})";
constexpr const char* kTenASecond = R"({"most":10,"per_ms":1000})";

TEST_F(limits, so_many_jobs_of_each_key_run_over_all_workers) {
  deploy({{"t", kTwoOfKey}});
  start_worker();
  start_worker();
  send(lines("t", "a", 20) + lines("t", "b", 20));
  pass(1'100ms);
  EXPECT_EQ(attempts.size(), 40U);
  EXPECT_EQ(most_within(100ms, "a"), 2U);
  EXPECT_EQ(most_within(100ms), 4U);
}

TEST_F(limits, a_rate_holds_in_any_span_for_quick_and_slow_jobs_and_after_an_outage) {
  settings.threads = 60;
  for (const milliseconds time : {1ms, 5'000ms}) {
    SCOPED_TRACE(time.count());
    settings.time = time;
    attempts.clear();
    deploy({{"t", kTenASecond}});
    send(lines("t", "a", 200));
    worker_process& first = start_worker();
    pass(10s);
    first.stop(1min);
    pass(20s);
    EXPECT_GE(attempts.size(), 90U);
    worker_process& second = start_worker();
    pass(12s + time);
    EXPECT_EQ(attempts.size(), 200U);
    EXPECT_EQ(most_within(1s), 10U);
    second.stop(1min);
    pass(2s);
  }
}

TEST_F(limits, a_rate_counts_from_the_start_of_a_job_that_waited_for_a_thread) {
  settings.threads = 2;
  settings.time = 700ms;
  deploy({{"t", R"({"most":2,"per_ms":1000})"}, {"other", ""}});
  start_worker();
  send(lines("other", "o", 2));
  send(lines("t", "a", 8));
  pass(1min);
  EXPECT_EQ(starts("t").size(), 8U);
  EXPECT_EQ(most_within(1s, "t"), 2U);
}

TEST_F(limits, several_limits_and_shared_names_hold_together_without_a_deadlock) {
  const std::string x = R"({"most":1,"name":"x"})";
  const std::string y = R"({"most":3,"name":"y","per_ms":1000})";
  deploy({{"s", x + ',' + y}, {"t", y + ',' + kTwoOfKey + ',' + x}});
  start_worker();
  for (int i = 0; i < 10; ++i) send(lines("s", "a") + lines("t", "b"));
  pass(8s);
  EXPECT_EQ(attempts.size(), 20U);
  EXPECT_EQ(most_within(100ms), 1U);
  EXPECT_EQ(most_within(1s), 3U);
}

TEST_F(limits, a_job_with_two_limits_is_delivered_four_times_however_long_it_waits) {
  deploy({{"t", std::string(kTwoOfKey) + R"(,{"most":1,"per_ms":3600000})"}});
  const worker_process& worker = start_worker();
  for (int i = 0; i < 5; ++i) send(lines("t", "a"));
  pass(5h);
  EXPECT_EQ(attempts.size(), 5U);
  EXPECT_EQ(worker.deliveries, 3U + 4 * 4U);  // the first does not wait
}

TEST_F(limits, a_job_that_waits_for_a_retry_or_a_time_has_no_permit) {
  deploy({{"t", kOne}});
  start_worker();
  send(lines("t", "fails") + lines("t", "waits") + lines("t", "a"));
  pass(1s);
  EXPECT_EQ(attempts.size(), 3U);
  EXPECT_EQ(permits_held(), 0U);
  pass(2min);
  EXPECT_EQ(attempts.size(), 5U);
  EXPECT_EQ(most_within(100ms), 1U);
}

TEST_F(limits, each_attempt_counts_for_a_rate) {
  deploy({{"t", R"({"most":1,"per_ms":100000})"}});
  start_worker();
  send(lines("t", "fails", 2));
  pass(10min);
  EXPECT_EQ(attempts.size(), 4U);
  EXPECT_EQ(most_within(100s), 1U);
}

TEST_F(limits, a_backlog_is_parked_while_all_threads_are_busy) {
  settings.threads = 4;
  settings.time = 10s;
  all_end = false;
  deploy({{"t", R"({"most":4,"key":"k","position":0})"}});
  start_worker();
  send(lines("t", "big", 4));
  pass(1s);
  for (int i = 0; i < 300; ++i) send(lines("t", "big"));
  send(lines("t", "small"));
  pass(1s);
  EXPECT_EQ(stats(kQueue).ready, 0U);
  pass(19s);
  EXPECT_EQ(starts("small"), std::vector<milliseconds>{10s});
}

TEST_F(limits, a_worker_parks_a_bounded_number_of_jobs_at_a_time) {
  all_end = false;
  deploy({{"t", kOne}});
  for (int i = 0; i < 8; ++i) send(lines("t", "a", 700));
  start_worker();
  pass(1ms);
  EXPECT_EQ(stats(kPermitQueue).parked, 5'599U);
  EXPECT_LT(most_notes, 2'700U);
}

TEST_F(limits, the_other_jobs_of_a_message_do_not_wait) {
  deploy({{"t", R"({"most":1,"per_ms":60000})"}, {"other", ""}});
  start_worker();
  const std::string id = send(lines("t", "a", 2) + lines("other", "t"));
  pass(1s);
  ASSERT_EQ(starts("other").size(), 1U);
  const auto is_third = [&](const attempt& a) { return a.job == id + "/3"; };
  EXPECT_TRUE(std::any_of(attempts.begin(), attempts.end(), is_third));
  pass(1min);
  EXPECT_EQ(attempts.size(), 3U);
}

TEST_F(limits, jobs_of_all_priorities_and_shards_share_a_limit_and_are_retried_where_they_came_from) {
  settings.priorities = true;
  deploy({{"t", kOne}});
  for (const char* const queue : {"work.priority.high", "work.priority.low", "work.shard.1"}) {
    declare_queue(queue);
    send(lines("t", "fails"), queue);
  }
  start_worker();
  pass(2s);
  for (const char* const queue : {"work.priority.high", "work.priority.low", "work.shard.1"}) {
    EXPECT_EQ(stats(queue).delayed, 1U) << queue;
  }
  pass(2min);
  EXPECT_EQ(attempts.size(), 6U);
  EXPECT_EQ(most_within(100ms), 1U);
}

TEST_F(limits, an_ordered_queue_keeps_its_order) {
  settings.ordered = true;
  deploy({{"t", R"({"most":1,"per_ms":60000})"}, {"other", ""}});
  declare_queue(kOrderedQueue);
  send(lines("t", "1") + lines("t", "2") + lines("other", "3"), kOrderedQueue);
  start_worker();
  pass(1s);
  std::string order;
  for (const attempt& a : attempts) order += a.key;
  EXPECT_EQ(order, "123");
}

TEST_F(limits, jobs_with_permits_pause_with_their_queue) {
  deploy({{"t", kOne}});
  worker_process& worker = start_worker();
  send(lines("t", "a", 5));
  pass(150ms);
  worker.l.post([&] { worker.decisions->set_paused({kQueue}); });
  pass(1min);
  EXPECT_EQ(attempts.size(), 2U);
  worker.l.post([&] { worker.decisions->set_paused({}); });
  pass(1s);
  EXPECT_EQ(attempts.size(), 5U);
}

TEST_F(limits, a_burst_waits_for_a_short_rate_and_not_for_a_long_one) {
  settings.burst = true;
  all_end = false;
  deploy({{"short", R"({"most":1,"per_ms":5000})"}, {"long", R"({"most":1,"per_ms":3600000})"}});
  send(lines("short", "a", 4) + lines("long", "a", 2));
  std::optional<std::size_t> at_end;
  start_worker().decisions->when_empty([&] { at_end = attempts.size(); });
  pass(30s);
  EXPECT_EQ(at_end, 5U);
}

TEST_F(limits, a_worker_may_stop_at_any_moment) {
  deploy({{"t", std::string(kTwoOfKey) + ',' + kOne}});
  send(lines("t", "a", 3));
  send(lines("t", "b", 3));
  for (int tasks = 0; tasks < 40; ++tasks) {
    worker_process& worker = start_worker();
    for (int i = 0; i < tasks; ++i) worker.l.run_one();
    worker.stop(1min);
    pass(1s);
    EXPECT_TRUE(worker.drained) << tasks;
    EXPECT_EQ(worker.decisions->gate_notes(), 0U) << tasks;
  }
  start_worker();
  pass(2s);
  EXPECT_EQ(attempts.size(), 6U);
  EXPECT_EQ(most_within(100ms), 1U);
}

TEST_F(limits, a_job_that_kills_workers_keeps_its_permit_until_it_is_dead) {
  deploy({{"t", kOne}});
  send(lines("t", "kills") + lines("t", "a"));
  for (int i = 0; i < 10; ++i) {
    if (workers.empty() || workers.back()->gone) start_worker();
    pass(1s);
  }
  EXPECT_EQ(stats(kQueue).dead, 1U);
  EXPECT_GT(starts("kills").size(), 3U);
  EXPECT_EQ(starts("a").size(), 1U);
  EXPECT_EQ(attempts.back().key, "a");
}

TEST_F(limits, a_job_that_may_start_once_does_so) {
  deploy({{"t", kOne}});
  send(lines("t", "kills"), kQueue, {{kHeaderMaxCrashes, "1"}});
  send(lines("t", "a"), kQueue, {{kHeaderMaxCrashes, "1"}});
  start_worker();
  pass(1s);
  start_worker();
  pass(1s);
  EXPECT_EQ(attempts.size(), 2U);
  EXPECT_EQ(stats(kQueue).dead, 1U);
}

TEST_F(limits, a_lost_delivery_comes_again_with_its_permit) {
  deploy({{"t", kOne}});
  worker_process& worker = start_worker();
  send(lines("t", "a") + lines("t", "b"));
  pass(50ms);
  worker.lose_deliveries();
  pass(1s);
  EXPECT_EQ(starts("a").size(), 1U) << "the new delivery takes the place of the lost one";
  EXPECT_EQ(starts("b"), std::vector<milliseconds>{100ms});
}

TEST_F(limits, lost_deliveries_that_wait_to_be_parked_are_not_settled) {
  all_end = false;
  deploy({{"t", kOne}});
  for (int i = 0; i < 3; ++i) send(lines("t", "a", 2));
  worker_process& worker = start_worker();
  while (worker.decisions->gate_notes() < 3) ASSERT_TRUE(worker.l.run_one());
  worker.lose_deliveries();
  pass(1ms);
  EXPECT_EQ(stats(kPermitQueue).parked, 5U);
  worker.stop(1min);
  pass(1s);
  EXPECT_TRUE(worker.drained);
}

TEST_F(limits, a_copy_of_a_message_that_has_ended_gives_its_permit_back) {
  deploy({{"t", kOne}});
  worker_process& worker = start_worker();
  parked_message p{{}, "copy/1", 0, {"limit t\t0\t\t", permit_wait{}}, {"ticket", 1}};
  p.msg.id = "copy";
  p.msg.queue = kPermitQueue;
  p.msg.due = kNeverDue;
  p.msg.data = body(lines("t", "a"));
  p.msg.headers.push_back({kHeaderPermit, permits_text({p.acquire.ticket, kQueue, {p.until.gate}})});
  for (int i = 0; i < 2; ++i) {
    gate_changes changes;
    changes.parked = {p};
    sender->gates()->change_gates(changes, [](const gate_answer&, const maybe_failure&) {});
    pass(2s);
  }
  EXPECT_EQ(worker.deliveries, 2U);
  EXPECT_EQ(attempts.size(), 1U);
}

TEST_F(limits, a_worker_that_does_not_know_the_task_leaves_the_limit_as_it_is) {
  deploy({{"t", kOne}});
  start_worker();
  send(lines("t", "a", 10));
  pass(50ms);
  replace_workers({{"other", ""}});
  pass(3s);
  EXPECT_EQ(permits_held(), 1U);
  deploy({{"t", kOne}});
  start_worker();
  pass(1min);
  EXPECT_EQ(attempts.size(), 10U);
  EXPECT_EQ(most_within(100ms), 1U);
}

TEST_F(limits, an_expired_job_does_not_let_its_permit_rest) {
  settings.time = 1ms;  // this pool takes its time before it looks at a job
  deploy({{"t", R"({"most":1,"per_ms":10000})"}});
  start_worker();
  send(lines("t", "a") + lines("t", "late", 3, R"(,"expires_at":)" + std::to_string(events.wall() + 1'000)) +
       lines("t", "b"));
  pass(11s);
  EXPECT_EQ(attempts.size(), 2U);
  EXPECT_EQ(most_within(10s), 1U);
}

TEST_F(limits, a_purge_leaves_the_permits_of_running_jobs) {
  deploy({{"t", kOne}});
  start_worker();
  send(lines("t", "a", 5));
  pass(50ms);
  sender->purge(kPermitQueue, [](std::uint64_t removed, const maybe_failure&) { EXPECT_EQ(removed, 4U); });
  send(lines("t", "b"));
  pass(1s);
  EXPECT_EQ(starts(""), (std::vector<milliseconds>{0ms, 100ms}));
}

struct deployment : limits, testing::WithParamInterface<std::pair<const char*, std::size_t>> {};

TEST_P(deployment, changes_the_limit_of_jobs_that_wait) {
  deploy({{"t", R"({"most":3})"}});
  start_worker();
  send(lines("t", "a", 60));
  pass(150ms);
  replace_workers({{"t", GetParam().first}});
  pass(250ms);  // the permits that were given before
  const std::size_t before = std::exchange(attempts, {}).size();
  pass(1min);
  EXPECT_EQ(before + attempts.size(), 60U);
  EXPECT_EQ(most_within(100ms), GetParam().second);
}

INSTANTIATE_TEST_SUITE_P(limits, deployment,
                         testing::Values(std::pair(R"({"most":5})", 5U), std::pair(kOne, 1U), std::pair("", 8U),
                                         std::pair(kTwoOfKey, 2U), std::pair(R"({"most":3},{"most":1,"name":"a"})", 1U),
                                         std::pair(R"({"most":3},{"most":1,"name":"z"})", 1U)));

}  // namespace
}  // namespace leveret::core::limits_test
