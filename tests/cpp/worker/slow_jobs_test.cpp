// How many slow jobs a worker takes in advance from a remote broker (docs/adr/0095). The time is virtual.
#include <gtest/gtest.h>

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "transports/forwarding_transport.hpp"

namespace leveret::core::simulation::slow_jobs_test {
namespace {

using std::chrono::seconds;

constexpr std::uint32_t kThreads = 2;

/// A memory transport that answers late. If it pushes messages, the window's `most` is its prefetch.
class remote_transport final : public forwarding_transport {
 public:
  remote_transport(const std::string& url, loop& l, bool pushes)
      : forwarding_transport(open_memory(url, l, {})), loop_(l), pushes_(pushes) {}

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour can = broker_->behaviour();
    can.remote = true;
    can.pushes_messages = pushes_;
    return can;
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    ++glances;
    loop_.after(round_trip, [this, queue, then = std::move(then)] { broker_->glance(queue, then); });
  }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    if (queue != kQueue) return broker_->subscribe(queue, w, std::move(events));
    prefetch = w.messages;
    return subscription_ = broker_->subscribe(queue, w, std::move(events));
  }
  void resize(subscription_id id, window w) override {
    if (pushes_ && w.messages != 0) w.messages = w.most;
    if (id == subscription_ && w.messages != 0) prefetch = w.messages;
    broker_->resize(id, w);
  }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    for (const settlement& s : settlements) {
      if (!s.final && s.publish.size() > 1) splits.push_back(s.publish.size() - 1);
    }
    loop_.after(round_trip,
                [this, all = std::move(settlements), then = std::move(then)] { broker_->settle(all, then); });
  }

  milliseconds round_trip{10};
  std::uint32_t prefetch = 0;
  int glances = 0;
  std::vector<std::size_t> splits;  ///< the number of parts that each has returned

 private:
  loop& loop_;
  const bool pushes_;
  subscription_id subscription_ = 0;
};

class slow_jobs : public testing::TestWithParam<bool> {
 public:
  void SetUp() override {
    jobs.time = milliseconds(995);  // so that a check of the threads falls between two jobs
    tracker_settings settings;
    settings.queues = {kQueue};
    decisions = std::make_unique<tracker>(broker, l, threads, settings, seeded_random(1), log, running.stopping);
    l.post([this] { decisions->start([](const maybe_failure& why) { EXPECT_FALSE(why); }); });
    l.advance(seconds(1));
  }

  subscription_id add_busy_worker() {
    subscriber events;
    events.on_delivery = [](const delivery&) {};
    return other->subscribe(kQueue, {0}, std::move(events));
  }

  void send(std::uint32_t messages, std::uint32_t jobs_in_each = 1) {
    std::string lines;
    for (std::uint32_t i = 0; i < jobs_in_each; ++i) lines += "{\"task\":\"ok\",\"retry_count\":0}\n";
    std::vector<message> all(messages);
    for (message& m : all) {
      m.id = "message-" + std::to_string(++sent);
      m.queue = kQueue;
      m.data = body(lines);
      m.jobs = jobs_in_each;
    }
    other->publish(std::move(all), l.now() + seconds(1), [](const std::vector<publish_outcome>&) {});
    l.run_until_idle();
  }

  /// The worker gets a large job, and then another worker becomes free.
  void send_large_job() {
    message m;
    m.id = "large";
    m.queue = large_queue(kQueue);
    m.data = body("{\"task\":\"ok\",\"retry_count\":0}\n");
    m.jobs = 1;
    decisions->find_priorities({m.queue});
    l.advance(seconds(1));
    other->publish({m}, l.now() + seconds(1), [](const std::vector<publish_outcome>&) {});
    l.advance(milliseconds(100));
    subscriber events;
    events.on_delivery = [this](const delivery&) { ++passed_on; };
    other->subscribe(m.queue, {}, std::move(events));
  }

  void run_first_jobs() {
    send(kThreads);
    l.advance(seconds(2));
  }

  static inline int opened = 0;
  const std::string url = "memory://slow-jobs-" + std::to_string(++opened);
  manual_loop l;
  remote_transport broker{url, l, GetParam()};
  std::unique_ptr<transport> other = open_memory(url, l, {});
  no_log log;
  registry tasks;
  run_settings running;
  dice chance{1};
  plan jobs;
  timed_pool threads{kThreads, l, with_tasks(), chance, jobs, [] {}};
  std::unique_ptr<tracker> decisions;
  int sent = 0;
  int passed_on = 0;  ///< large jobs

 private:
  run_settings& with_tasks() {
    leveret_task task{};
    task.size = sizeof task;
    task.name = {"ok", 2};
    task.call = [](void*, leveret_call*) { return LEVERET_SUCCEEDED; };
    EXPECT_EQ(tasks.add(task, "test"), "");
    running.tasks = &tasks;
    running.log = &log;
    return running;
  }
};

TEST_P(slow_jobs, are_not_taken_in_advance_and_need_no_further_questions) {
  add_busy_worker();
  run_first_jobs();
  broker.glances = 0;
  send(100);
  l.advance(seconds(20));
  EXPECT_EQ(broker.prefetch, kThreads);
  EXPECT_EQ(broker.glances, 0);
  EXPECT_EQ(threads.ran, 20 * kThreads);
}

TEST_P(slow_jobs, are_taken_in_advance_by_the_only_worker) {
  run_first_jobs();
  EXPECT_EQ(broker.prefetch, GetParam() ? window().messages : 2 * kThreads);
}

TEST_P(slow_jobs, wait_one_for_each_thread_if_the_broker_is_far) {
  broker.round_trip = milliseconds(100);
  add_busy_worker();
  run_first_jobs();
  EXPECT_EQ(broker.prefetch, 2 * kThreads);
}

TEST_P(slow_jobs, do_not_hold_up_quick_jobs_that_follow) {
  add_busy_worker();
  run_first_jobs();
  jobs.time = milliseconds(1);
  send(1000);
  l.advance(seconds(1));
  EXPECT_EQ(threads.ran, kThreads + 1000);
}

TEST_P(slow_jobs, go_on_starting_while_their_settlements_are_not_answered) {
  add_busy_worker();
  run_first_jobs();
  broker.round_trip = seconds(60);
  send(100);
  l.advance(seconds(3));
  EXPECT_EQ(threads.ran, 3 * kThreads);
}

TEST_P(slow_jobs, leave_their_message_before_the_first_check_of_the_threads) {
  add_busy_worker();
  run_first_jobs();
  send(1, 50);
  l.advance(milliseconds(50));
  EXPECT_EQ(broker.splits, std::vector<std::size_t>{50 - kThreads});
}

TEST_P(slow_jobs, do_not_cause_a_message_of_quick_jobs_to_be_split) {
  add_busy_worker();
  run_first_jobs();
  jobs.time = milliseconds(5);
  send(1, 50);
  l.advance(seconds(1));
  EXPECT_TRUE(broker.splits.empty());
}

TEST_P(slow_jobs, leave_their_message_in_one_step_when_the_backlog_ends) {
  const subscription_id busy = add_busy_worker();
  run_first_jobs();
  send(1, 50);
  send(5);
  l.advance(milliseconds(2500));
  other->resize(busy, {});
  l.advance(milliseconds(300));
  EXPECT_EQ(broker.splits, std::vector<std::size_t>{50 - 3 * kThreads});
}

TEST_P(slow_jobs, a_large_job_stays_while_a_free_thread_reads_it) {
  jobs.reading = seconds(5);
  send_large_job();
  l.advance(seconds(7));
  EXPECT_EQ(threads.ran, 1u);
  EXPECT_EQ(passed_on, 0);
}

TEST_P(slow_jobs, a_large_job_leaves_a_free_thread_that_does_not_start_it) {
  jobs.reading = seconds(60);
  send_large_job();
  l.advance(seconds(12));
  EXPECT_EQ(passed_on, 1);
}

INSTANTIATE_TEST_SUITE_P(pushed_or_not, slow_jobs, testing::Bool());

}  // namespace
}  // namespace leveret::core::simulation::slow_jobs_test
