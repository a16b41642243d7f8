// What a fault may do to the jobs of a message: whole workers in virtual time.
#include <gtest/gtest.h>

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"

namespace leveret::core::job_life_test {
namespace {

using simulation::kOrderedQueue;
using simulation::kQueue;
using simulation::worker_process;
using std::chrono::milliseconds;
using namespace std::chrono_literals;

/// Each job takes a second, and its handler is called at the end of it. The task says how it ends.
struct job_life : testing::Test {
  job_life() {
    settings.time = 1s;
    settings.held = {64, 1U << 25U};
    for (const char* const name : {"returns", "rejects", "kills"}) {
      leveret_task task{};
      task.size = sizeof task;
      task.name = {name, std::char_traits<char>::length(name)};
      task.max_retries = -1;
      task.state = this;
      task.call = [](void* self, leveret_call* call) { return static_cast<job_life*>(self)->handle(*call); };
      EXPECT_EQ(tasks.add(task, "test"), "");
    }
    sender->make_reply([this](std::string made, const maybe_failure&) { reply = std::move(made); });
    pass(0s);
  }

  leveret_outcome handle(leveret_call& call) {
    ++runs[std::string(call.job_id)];
    if (call.job->task == "kills") happened.kill_current();
    call.failure = "never";
    return call.job->task == "returns" ? LEVERET_SUCCEEDED : LEVERET_REJECTED;
  }

  /// Returns the message's id.
  std::string send(const std::vector<std::string>& names, const std::string& queue = kQueue, bool results = false,
                   std::vector<header> headers = {}) {
    message m;
    m.id = make_message_id(l.wall(), [this] { return chance.bits(); });
    m.queue = queue;
    m.reply = results ? reply : "";
    m.jobs = static_cast<std::uint32_t>(names.size());
    m.headers = std::move(headers);
    std::string lines;
    for (const std::string& name : names) lines += R"({"task":")" + name + R"(","retry_count":0})" + "\n";
    m.data = body(lines);
    sender->declare(queue, [](transport::declared, const maybe_failure&) {});
    sender->publish({m}, l.now() + 1s, [](const std::vector<publish_outcome>&) {});
    pass(0s);
    return m.id;
  }

  worker_process& start_worker() {
    return *workers.emplace_back(std::make_unique<worker_process>(url, l.now(), tasks, chance, settings, happened));
  }

  void pass(milliseconds time) {
    for (const loop::clock::time_point end = l.now() + time;;) {
      std::vector<manual_loop*> loops{&l};
      for (const auto& each : workers) {
        if (!each->gone) loops.push_back(&each->l);
      }
      if (std::any_of(loops.begin(), loops.end(), [](manual_loop* each) { return each->run_one(); })) continue;
      if (l.now() == end) return;
      loop::clock::time_point next = end;
      for (manual_loop* const each : loops) next = std::min(next, each->next_timer().value_or(end));
      for (manual_loop* const each : loops) each->pass_to(next);
    }
  }

  queue_stats stats(const std::string& queue = kQueue) {
    queue_stats found;
    sender->stats(queue, [&](const std::vector<queue_stats>& all, const maybe_failure&) { found = all.at(0); });
    pass(0s);
    return found;
  }

  [[nodiscard]] int most_runs() const {
    int most = 0;
    for (const auto& [job, times] : runs) most = std::max(most, times);
    return most;
  }

  static inline int opened = 0;
  const std::string url = "memory://job-life-" + std::to_string(++opened);
  manual_loop l;
  std::unique_ptr<transport> sender = open_memory(url, l, {});
  std::string reply;
  registry tasks;
  simulation::dice chance{1};
  simulation::plan settings;
  simulation::journal happened;
  std::map<std::string, int> runs;
  std::vector<std::unique_ptr<worker_process>> workers;
};

TEST_F(job_life, a_kill_repeats_no_job_of_a_batch_that_finished_a_second_before) {
  for (const bool ordered : {false, true}) {
    for (const bool results : {false, true}) {
      settings.ordered = ordered;
      runs.clear();
      send(std::vector<std::string>(20, "returns"), settings.queue(), results);
      worker_process& first = start_worker();
      pass(15'900ms);
      first.kill();
      worker_process& second = start_worker();
      pass(30s);
      EXPECT_EQ(runs.size(), 20U);
      EXPECT_EQ(most_runs(), 1) << "ordered: " << ordered << ", results: " << results;
      second.kill();
    }
  }
}

TEST_F(job_life, a_job_is_dead_while_the_rest_of_its_batch_still_runs) {
  send({"rejects", "returns", "returns", "returns"});
  worker_process& first = start_worker();
  pass(1'900ms);
  EXPECT_EQ(stats().dead, 1U);
  first.kill();
  start_worker();
  pass(10s);
  EXPECT_EQ(stats().dead, 1U);
  EXPECT_EQ(most_runs(), 1);
}

TEST_F(job_life, a_checkpoint_stores_no_end_of_a_job_that_stays_in_its_message) {
  settings.end_noticed = 2s;
  send({"rejects", "rejects"}, kQueue, true);
  start_worker();
  pass(3'500ms);
  EXPECT_EQ(stats().dead, 1U) << "after a kill, the last job would be dead and run again";
  pass(1s);
  EXPECT_EQ(stats().dead, 2U);
  EXPECT_EQ(most_runs(), 1);
}

TEST_F(job_life, a_worker_reports_the_jobs_that_wait_in_its_messages) {
  send(std::vector<std::string>(20, "returns"));
  worker_process& worker = start_worker();
  pass(5'500ms);
  EXPECT_EQ(worker.decisions->held(), (std::vector<held_jobs>{{kQueue, 14, 1}}));
}

TEST_F(job_life, a_worker_that_gets_its_lost_message_back_goes_on_with_the_running_job) {
  settings.threads = 2;
  send({"returns"});
  send({"returns"}, kQueue, false, {{kHeaderMaxCrashes, "1"}});
  worker_process& worker = start_worker();
  pass(1'500ms);  // the second job has waited a second for its thread
  send({"returns", "returns", "returns"});
  pass(100ms);
  worker.lose_deliveries();
  pass(20s);
  EXPECT_EQ(runs.size(), 5U);
  EXPECT_EQ(most_runs(), 1);
  EXPECT_EQ(worker.decisions->counts().succeeded, 5U);
  EXPECT_EQ(stats().dead, 0U);
}

TEST_F(job_life, only_the_job_that_kills_its_worker_is_dead_and_not_one_of_another_queue) {
  settings.threads = 4;
  settings.more_queues = {"reports"};
  send({"kills"});
  const std::string harmless = send({"returns"}, "reports");
  for (int tenth = 0; tenth < 600; ++tenth) {
    if (workers.empty() || workers.back()->gone) start_worker();
    pass(100ms);
  }
  EXPECT_EQ(stats().dead, 1U);
  EXPECT_EQ(stats("reports").dead, 0U);
  EXPECT_EQ(runs[harmless + "/1"], 1);
}

TEST_F(job_life, a_suspect_waits_only_for_a_while_until_it_can_run_alone) {
  settings.threads = 4;
  settings.time = 1h;
  send({"returns"});
  worker_process& worker = start_worker();
  pass(1s);
  send({"returns"}, suspects_queue(kQueue), false, {{kHeaderSuspect, kSuspectSingle}, {kHeaderCrashes, "1"}});
  pass(9s);
  EXPECT_EQ(worker.threads->running(), 1U);
  pass(2s);
  EXPECT_EQ(worker.threads->running(), 2U);
}

TEST_F(job_life, a_job_of_a_task_that_no_worker_knows_comes_back_rarely) {
  settings.time = 1ms;
  send({"unknown"});
  worker_process& worker = start_worker();
  pass(15s);
  EXPECT_LE(worker.deliveries, 7U);
  pass(585s);
  EXPECT_LE(worker.deliveries, 45U);
}

}  // namespace
}  // namespace leveret::core::job_life_test
