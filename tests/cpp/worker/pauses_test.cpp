// Paused queues and all that belongs to them: shards, ordered queues, suspects.
#include "worker/intake/pauses.hpp"

#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <functional>
#include <mutex>
#include <string>
#include <thread>

#include "message/queue_names.hpp"
#include "sending/client.hpp"
#include "worker/worker.hpp"

namespace leveret::core::pauses_test {
namespace {

constexpr std::chrono::seconds kPatience{60};

class kept_log final : public log_sink {
 public:
  void log(leveret_log_level, std::string_view event, std::string_view, std::string_view text) override {
    const std::lock_guard lock(mutex_);
    lines_ += std::string(event) + " " + std::string(text) + "\n";
    changed_.notify_all();
  }
  /// Waits for it; the lines so far begin anew.
  void wait(const std::string& text) {
    std::unique_lock lock(mutex_);
    EXPECT_TRUE(changed_.wait_for(lock, kPatience, [&] { return lines_.find(text) != std::string::npos; })) << lines_;
    lines_.clear();
  }

 private:
  std::mutex mutex_;
  std::condition_variable changed_;
  std::string lines_;
};

TEST(pauses, hold_for_shards_ordered_queues_and_suspects_of_a_queue_and_for_no_other) {
  static std::atomic<int> ran{0};
  registry tasks;
  leveret_task count{};
  count.size = sizeof count;
  count.name = {"count", 5};
  count.max_retries = -1;
  count.call = [](void*, leveret_call*) {
    ++ran;
    return LEVERET_SUCCEEDED;
  };
  ASSERT_EQ(tasks.add(count, "test"), "");
  client c("memory://pauses-test");
  const auto send = [&](const std::string& queue) {
    (void)c.publish({queue, 0, 0, false}, "{\"task\":\"count\",\"retry_count\":0}\n", 1);
  };
  const std::string all[] = {"work", shard_queue("work", 1), ordered_queue("work", 3), suspects_queue("work")};
  const auto waiting = [&] {
    std::uint64_t sum = 0;
    for (const std::string& queue : all) sum += c.stats(queue).front().ready;
    return sum;
  };
  for (const std::string& queue : all) send(queue);
  send("other");
  c.set_facts({{"pause/work", R"({"since":1,"until":null})", 0}});

  kept_log log;
  worker_options options;
  options.url = "memory://pauses-test";
  options.queues = {"other", "work"};
  options.ordered = {"work"};
  options.threads = 2;
  worker w(options, tasks, log);
  w.start();
  log.wait("\"work\" is paused");
  const auto wait_until = [](const std::function<bool()>& condition) {
    const auto until = std::chrono::steady_clock::now() + kPatience;
    while (!condition() && std::chrono::steady_clock::now() < until) std::this_thread::yield();
    EXPECT_TRUE(condition());
  };
  wait_until([] { return ran == 1; });
  EXPECT_EQ(waiting(), 4u);
  EXPECT_TRUE(w.look(kPatience).ready) << "it takes what it is to take";
  wait_until([&w] { return w.has_fact("pause/"); });  // no answer within a second is a no

  c.set_facts({{"pause/work", std::nullopt, 0}});
  log.wait("\"work\" goes on");
  wait_until([] { return ran == 5; });

  c.set_facts({{"pause/work", R"({"since":1})", 0}});
  log.wait("\"work\" is paused");
  for (const std::string& queue : all) send(queue);
  c.set_facts({{"pause/work", std::nullopt, 0}});
  log.wait("\"work\" goes on");
  wait_until([] { return ran == 9; });
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, 9u);
}

}  // namespace
}  // namespace leveret::core::pauses_test
