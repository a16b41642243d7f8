// Which settlements a worker hands to a remote broker, and when. The time is virtual.
#include "worker/settle_window.hpp"

#include <gtest/gtest.h>

#include <chrono>
#include <cstddef>
#include <initializer_list>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "transports/forwarding_transport.hpp"

namespace leveret::core::simulation::settle_window_test {
namespace {

using std::chrono::seconds;
using tokens = std::vector<delivery_token>;

constexpr std::size_t kSmall = 100;
constexpr std::size_t kMedium = 400u << 10;
constexpr std::size_t kLarge = 2u << 20;

class remote_transport final : public forwarding_transport {
 public:
  explicit remote_transport(loop& l) : forwarding_transport(open_memory("memory://settle-window", l, {})) {}

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour can = broker_->behaviour();
    can.remote = true;
    return can;
  }
};

class a_settle_window : public testing::Test {
 public:
  /// Offers settlements of these sizes, numbered from 1 on, and returns the numbers of those that go now.
  tokens admit(std::initializer_list<std::size_t> sizes = {}) {
    std::vector<pending_settlement> ready;
    for (const std::size_t size : sizes) {
      settlement& s = ready.emplace_back().plan.what;
      s.token = ++last_token;
      s.publish.emplace_back().data = body(std::string(size, 'x'));
    }
    calls.push_back(window.admit(ready));
    tokens sent;
    sent.reserve(ready.size());
    for (const pending_settlement& p : ready) sent.push_back(p.plan.what.token);
    return sent;
  }

  manual_loop l;
  remote_transport broker{l};
  no_log log;
  run_settings running;
  dice chance{1};
  plan jobs;
  timed_pool threads{0, l, running, chance, jobs, [] {}};
  tracker_context context{broker, l, threads, {}, seeded_random(1), log};
  int wakeups = 0;
  settle_window window{context, [this] { ++wakeups; }};
  std::vector<settle_window::share> calls;
  delivery_token last_token = 0;
};

TEST_F(a_settle_window, lets_small_ones_overtake_and_large_ones_follow_in_their_order) {
  EXPECT_EQ(admit({kLarge, kLarge, kSmall, kLarge}), (tokens{3, 1}));
  EXPECT_EQ(admit({kMedium, kSmall}), (tokens{6}));
  l.advance(seconds(1));
  window.on_answer(calls[1]);
  EXPECT_EQ(wakeups, 0);
  window.on_answer(calls[0]);
  EXPECT_EQ(wakeups, 1);
  EXPECT_EQ(admit(), (tokens{2}));
  EXPECT_EQ(window.kept().size(), 2U);
}

TEST_F(a_settle_window, keeps_nothing_until_it_is_full) {
  EXPECT_EQ(admit({kMedium, kMedium}), (tokens{1, 2}));
  EXPECT_EQ(admit({kMedium, kMedium}), (tokens{3}));
}

TEST_F(a_settle_window, follows_the_speed_of_the_broker) {
  EXPECT_EQ(admit({kLarge, kLarge, kLarge, kLarge, kLarge, kLarge}), (tokens{1}));
  l.advance(milliseconds(100));
  window.on_answer(calls.back());
  EXPECT_EQ(admit(), (tokens{2, 3, 4}));
  l.advance(seconds(2));
  window.on_answer(calls.back());
  EXPECT_EQ(admit(), (tokens{5}));
}

TEST_F(a_settle_window, does_not_give_up_on_a_broker_that_answers_slowly) {
  EXPECT_EQ(admit({kLarge, kLarge, kLarge, kLarge}), (tokens{1}));
  for (delivery_token next = 2; next <= 4; ++next) {
    l.advance(seconds(4));
    window.on_answer(calls.back());
    EXPECT_EQ(admit(), (tokens{next}));
  }
}

TEST_F(a_settle_window, forgets_a_settlement_that_gets_no_answer) {
  EXPECT_EQ(admit({kLarge, kLarge, kLarge}), (tokens{1}));
  l.advance(seconds(5));
  EXPECT_EQ(wakeups, 1);
  EXPECT_EQ(admit(), (tokens{2, 3}));
  EXPECT_EQ(admit({kLarge, kLarge}), (tokens{4}));
  window.on_answer(calls[0]);
  window.on_answer(calls[1]);
  EXPECT_EQ(admit(), tokens());
  window.on_answer(calls[2]);
  EXPECT_EQ(admit(), (tokens{5}));
}

TEST_F(a_settle_window, keeps_nothing_in_a_worker_that_stops) {
  EXPECT_EQ(admit({kLarge, kLarge}), (tokens{1}));
  context.stopping = true;
  EXPECT_EQ(admit({kLarge}), (tokens{2, 3}));
}

}  // namespace
}  // namespace leveret::core::simulation::settle_window_test
