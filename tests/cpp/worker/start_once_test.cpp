// How many messages RabbitMQ sends a worker in advance if their jobs must not start twice: all of them are dead if the
// worker is killed.
#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <future>
#include <string>

#include "cpp/support/program.hpp"
#include "cpp/support/rabbitmq_side.hpp"
#include "sending/client.hpp"
#include "worker/worker.hpp"

namespace leveret::core::start_once_test {
namespace {

using testing_support::becomes;
using testing_support::kPatience;
using testing_support::rabbitmq_node;
using testing_support::unique;

class no_log final : public log_sink {
 public:
  void log(leveret_log_level, std::string_view, std::string_view, std::string_view) override {}
};

/// Handlers that run until the test ends.
struct held_jobs {
  std::atomic<std::uint32_t> started{0};
  std::promise<void> end;
  std::shared_future<void> ended = end.get_future().share();
};

TEST(jobs_that_must_not_start_twice, are_not_sent_in_advance_while_none_has_finished) {
  constexpr std::uint32_t kJobs = 40;
  constexpr std::uint32_t kThreads = 2;
  held_jobs held;
  registry tasks;
  leveret_task pay{};
  pay.size = sizeof pay;
  pay.name = {"pay", 3};
  pay.max_retries = -1;
  pay.state = &held;
  pay.call = [](void* state, leveret_call*) {
    auto* const jobs = static_cast<held_jobs*>(state);
    ++jobs->started;
    jobs->ended.wait();
    return LEVERET_SUCCEEDED;
  };
  ASSERT_EQ(tasks.add(pay, "test"), "");

  const std::string queue = unique("payments");
  client sender(rabbitmq_node::shared().url());
  envelope to;
  to.queue = queue;
  to.max_crashes = 1;
  for (std::uint32_t i = 0; i < kJobs; ++i) (void)sender.publish(to, "{\"task\":\"pay\",\"retry_count\":0}\n", 1);

  no_log log;
  worker_options options;
  options.url = rabbitmq_node::shared().url();
  options.queues = {queue};
  options.start_once = {queue};
  options.threads = kThreads;
  worker w(options, tasks, log);
  w.start();
  EXPECT_TRUE(becomes([&] { return held.started == kThreads; }));
  // Long enough for the worker to look at its threads several times.
  const auto looks = std::chrono::steady_clock::now() + std::chrono::seconds(1);
  EXPECT_TRUE(becomes([&] { return std::chrono::steady_clock::now() > looks; }));
  EXPECT_TRUE(becomes([&] { return sender.stats(queue).front().ready == kJobs - kThreads; }))
      << sender.stats(queue).front().ready;
  held.end.set_value();
  EXPECT_TRUE(becomes([&] { return held.started == kJobs; })) << "all are taken in the end";
  EXPECT_EQ(w.stop(kPatience).counts.succeeded, kJobs);
}

}  // namespace
}  // namespace leveret::core::start_once_test
