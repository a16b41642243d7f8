// Sizes that only very large workers reach.
#include <gtest/gtest.h>

#include <atomic>
#include <string>

#include "pools/shared_state.hpp"
#include "sending/client.hpp"
#include "worker/worker.hpp"

namespace leveret::core::many_tasks_test {
namespace {

struct counted_warnings final : log_sink {
  void log(leveret_log_level, std::string_view event, std::string_view, std::string_view) override {
    if (event == "not_all_timed") ++count;
  }
  std::atomic<int> count{0};
};

TEST(LargeWorker, RunsAndCountsTheJobsOfMoreTasksThanItCanTime) {
  constexpr std::uint32_t kTasks = times_table::kRows + 10;
  registry tasks;
  std::string lines;
  for (std::uint32_t i = 0; i < kTasks; ++i) {
    const std::string name = "t" + std::to_string(i);
    leveret_task task{};
    task.size = sizeof task;
    task.name = {name.data(), name.size()};
    task.call = [](void*, leveret_call*) { return LEVERET_SUCCEEDED; };
    ASSERT_EQ(tasks.add(task, "test"), "");
    lines += R"({"task":")" + name + R"(","retry_count":0})" + "\n";
  }
  worker_options options;
  options.url = "memory://many-tasks-test";
  options.queues = {"work"};
  options.threads = 1;
  options.burst = true;
  client c(options.url);
  (void)c.publish({"work", 0, 0, false}, lines, kTasks);
  counted_warnings log;
  worker w(options, tasks, log);
  w.start();
  // No ASSERT: without the grace period of `stop`, the worker's threads would outlive `log`.
  EXPECT_TRUE(w.wait_finished(std::chrono::steady_clock::now() + std::chrono::seconds(120)));
  EXPECT_EQ(w.stop(std::chrono::seconds(60)).counts.succeeded, kTasks);
  EXPECT_EQ(log.count, 1);
}

TEST(LargeWorker, HasRoomForAMessageOfTheMostLines) {
  const shared_state state({65, 128, 0});
  const std::size_t block = block_view::bytes_for(1u << 20, state.writers() + 1, 255, 255, 255, 1u << 20, true);
  EXPECT_GT(block, kArenaBytes);
  EXPECT_LE(block, state.header().bytes - state.arena());
}

}  // namespace
}  // namespace leveret::core::many_tasks_test
