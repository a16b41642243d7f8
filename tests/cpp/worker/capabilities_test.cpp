// Each capability that describes a broker's behaviour decides its own matter, whatever the others are. The tests run a
// tracker with one thread in virtual time, with every combination.
#include <gtest/gtest.h>

#include <chrono>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "message/crashes.hpp"
#include "transports/forwarding_transport.hpp"

namespace leveret::core::simulation::capabilities_test {
namespace {

using std::chrono::seconds;

constexpr unsigned kCombinations = 32;

/// A memory transport that reports other capabilities, records calls and ignores windows.
class recording_transport final : public forwarding_transport {
 public:
  recording_transport(loop& l, unsigned combination)
      : forwarding_transport(open_memory("memory://capabilities-" + std::to_string(++opened), l, {})),
        can(broker_->behaviour()) {
    can.remote = (combination & 1u) != 0;
    can.pushes_messages = (combination & 2u) != 0;
    can.release_counts_as_return = (combination & 4u) != 0;
    can.replaces_in_place = (combination & 8u) != 0;
    can.delivery_timeout = (combination & 16u) != 0;
  }

  [[nodiscard]] broker_behaviour behaviour() const override { return can; }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    counted = counted || queue == kQueue;
    broker_->glance(queue, std::move(then));
  }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    if (queue == kQueue) first_window = w;
    return broker_->subscribe(queue, {}, std::move(events));
  }
  void resize(subscription_id, window) override {}
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    for (const settlement& s : settlements) {
      if (!s.publish.empty()) (s.final ? republished : replacements).push_back(s.publish.front());
    }
    broker_->settle(std::move(settlements), std::move(then));
  }
  void release(std::vector<delivery_token> tokens, done then) override {
    released += tokens.size();
    broker_->release(std::move(tokens), std::move(then));
  }

  static inline int opened = 0;
  broker_behaviour can;
  bool counted = false;
  window first_window;
  std::vector<message> republished;
  std::vector<message> replacements;
  std::size_t released = 0;
};

class any_broker : public testing::TestWithParam<unsigned> {
 public:
  void start(bool burst = false) {
    slow.time = seconds(3600);  // longer than any test
    tracker_settings settings;
    settings.queues = {kQueue};
    settings.burst = burst;
    decisions = std::make_unique<tracker>(broker, l, threads, settings, seeded_random(1), log, running.stopping);
    l.post([this] { decisions->start([](const maybe_failure& why) { EXPECT_FALSE(why); }); });
    l.run_until_idle();
  }

  void send(std::uint32_t jobs, std::vector<header> headers = {}) {
    publish(jobs, std::move(headers));
    l.run_until_idle();
  }

  void publish(std::uint32_t jobs, std::vector<header> headers) {
    std::string lines;
    for (std::uint32_t i = 0; i < jobs; ++i) lines += "{\"task\":\"slow\",\"retry_count\":0}\n";
    message m;
    m.id = "message-" + std::to_string(++sent);
    m.queue = kQueue;
    m.data = body(lines);
    m.jobs = jobs;
    m.headers = std::move(headers);
    broker.publish({m}, l.now() + seconds(1), [](const std::vector<publish_outcome>& outcomes) {
      EXPECT_EQ(outcomes.front().status, publish_status::accepted);
    });
  }

  void stop() {
    l.post([this] { decisions->stop([] {}); });
    l.run_until_idle();
  }

  manual_loop l;
  recording_transport broker{l, GetParam()};
  no_log log;
  registry tasks;
  run_settings running;
  dice chance{1};
  plan slow;
  timed_pool threads{1, l, with_tasks(), chance, slow, [] {}};
  std::unique_ptr<tracker> decisions;
  int sent = 0;

 private:
  run_settings& with_tasks() {
    running.tasks = &tasks;
    running.log = &log;
    return running;
  }
};

TEST_P(any_broker, is_asked_later_about_waiting_jobs_if_it_is_remote) {
  start();
  send(2);
  l.advance(milliseconds(100));
  EXPECT_EQ(broker.counted, !broker.can.remote);
  l.advance(milliseconds(100));
  EXPECT_TRUE(broker.counted);
}

TEST_P(any_broker, ends_a_burst_later_if_it_is_remote) {
  start(true);
  bool empty = false;
  decisions->when_empty([&] { empty = true; });
  l.advance(milliseconds(100));
  EXPECT_EQ(empty, !broker.can.remote);
  l.advance(milliseconds(400));
  EXPECT_TRUE(empty);
}

TEST_P(any_broker, gets_the_whole_window_at_the_start_if_it_pushes_messages) {
  start();
  EXPECT_EQ(broker.first_window.messages, broker.can.pushes_messages ? window().messages : threads.threads());
}

TEST_P(any_broker, gets_waiting_jobs_back_from_its_only_worker_if_it_has_a_delivery_timeout) {
  start();
  send(2);
  l.advance(seconds(9));
  EXPECT_TRUE(broker.replacements.empty());
  l.advance(seconds(2));
  EXPECT_EQ(broker.replacements.size(), broker.can.delivery_timeout ? 1u : 0u);
}

TEST_P(any_broker, gets_an_unstarted_job_that_may_start_once_as_a_new_message_if_a_release_counts) {
  start();
  send(1);
  send(1, {{kHeaderMaxCrashes, "1"}});
  stop();
  EXPECT_EQ(broker.republished.size(), broker.can.release_counts_as_return ? 1u : 0u);
  EXPECT_EQ(broker.released, broker.can.release_counts_as_return ? 0u : 1u);
}

TEST_P(any_broker, marks_the_begin_of_a_job_that_may_start_once_if_it_replaces_in_place) {
  start();
  slow.time = milliseconds(10);  // the job first waits for a thread, which takes this long too
  send(1, {{kHeaderMaxCrashes, "1"}});
  l.advance(slow.time);
  ASSERT_EQ(broker.replacements.size(), broker.can.replaces_in_place ? 1u : 0u);
  for (const message& m : broker.replacements) EXPECT_NE(m.find_header(kHeaderBegun), nullptr);
}

TEST_P(any_broker, gets_a_header_with_the_crashes_of_a_split_message_unless_it_replaces_in_place) {
  start();
  send(2);
  stop();
  ASSERT_EQ(broker.replacements.size(), 1u);
  EXPECT_EQ(broker.replacements.front().find_header(kHeaderCrashes) == nullptr, broker.can.replaces_in_place);
}

INSTANTIATE_TEST_SUITE_P(capabilities, any_broker, testing::Range(0u, kCombinations));

class broker_like_sqlite : public any_broker {};

TEST_P(broker_like_sqlite, gets_a_job_back_without_its_mark_if_a_pause_comes_before_its_start) {
  start();
  slow.time = milliseconds(1);
  publish(1, {{kHeaderMaxCrashes, "1"}});
  while (broker.replacements.empty()) {
    if (!l.run_one()) l.pass_to(l.now() + milliseconds(1));
  }
  decisions->set_paused({kQueue});
  l.advance(seconds(1));
  const std::uint64_t ran = threads.ran;
  decisions->set_paused({});
  l.advance(seconds(1));
  EXPECT_EQ(decisions->counts().dead, 0u);
  EXPECT_GE(threads.ran, ran + 2) << "its wait for a thread, and the job itself";
}

INSTANTIATE_TEST_SUITE_P(capabilities, broker_like_sqlite, testing::Values(8u));

}  // namespace
}  // namespace leveret::core::simulation::capabilities_test
