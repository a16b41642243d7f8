/// Which settlements share a transaction of the store next to a broker, in virtual time.
#include "transports/with_store/unawaited_results.hpp"

#include <gtest/gtest.h>

#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/manual_loop.hpp"
#include "message/crashes.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/with_store/deduplication/deduplication.hpp"

namespace leveret::core::unawaited_results_test {
namespace {

using std::chrono::milliseconds;
using sizes = std::vector<std::size_t>;

/// A memory transport that notes the size of each transaction.
class counting_transport final : public forwarding_transport {
 public:
  explicit counting_transport(loop& l)
      : forwarding_transport(open_memory("memory://unawaited-" + std::to_string(++opened), l, {})) {}

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    lose = events.on_lost;
    return broker_->subscribe(queue, w, std::move(events));
  }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    transactions.push_back(settlements.size());
    for (const settlement& s : settlements) stored += s.results.size();
    broker_->settle(std::move(settlements), std::move(then));
  }

  static inline int opened = 0;
  sizes transactions;
  std::size_t stored = 0;
  std::function<void(std::vector<delivery_token>)> lose;
};

class worker_with_unawaited_results : public testing::Test {
 public:
  worker_with_unawaited_results() {
    auto counting = std::make_unique<counting_transport>(l);
    store = counting.get();
    t = with_deduplication(std::move(counting), nullptr, std::make_shared<const open_calls>(l), {});
    t->declare("q", [](transport::declared, const maybe_failure&) {});
    subscriber events;
    events.on_delivery = [this](const delivery& d) { last = d.token; };
    id = t->subscribe("q", {}, events);
    finish(unawaited_results::kInARow);
    EXPECT_EQ(transactions(), sizes(unawaited_results::kInARow, 1));
  }

  /// Sends a job, and returns its settlement.
  settlement run(std::vector<header> headers = {}) {
    message m;
    m.id = "m" + std::to_string(++sent);
    m.queue = "q";
    m.data = body("{}\n");
    m.jobs = 1;
    m.headers = std::move(headers);
    t->publish({m}, l.now() + std::chrono::seconds(1), [](const std::vector<publish_outcome>&) {});
    l.run_until_idle();
    settlement s;
    s.token = last;
    s.results.push_back({m.id, "sender", 1, 1, "{}\n"});
    s.results.back().push = false;
    return s;
  }
  void settle(const settlement& s) {
    t->settle({s}, [this](const std::vector<settle_outcome>& outcomes) {
      if (outcomes.front().status == settle_status::settled) ++settled;
    });
    l.run_until_idle();
  }
  void finish(std::size_t jobs, milliseconds pause = {}) {
    for (std::size_t i = 0; i < jobs; ++i) {
      settle(run());
      l.advance(pause);
    }
  }
  [[nodiscard]] sizes transactions() const { return std::exchange(store->transactions, {}); }

  manual_loop l;
  counting_transport* store = nullptr;
  std::unique_ptr<transport> t;
  subscription_id id = 0;
  delivery_token last = 0;
  std::size_t sent = 0;
  std::size_t settled = 0;
};

TEST_F(worker_with_unawaited_results, commits_once_in_ten_milliseconds) {
  finish(100, milliseconds(1));
  EXPECT_EQ(transactions(), sizes(10, 10));
  EXPECT_EQ(settled, sent);
}

TEST_F(worker_with_unawaited_results, commits_immediately_after_a_calm_time) {
  l.advance(milliseconds(10));
  finish(1);
  EXPECT_EQ(settled, sent);
}

TEST_F(worker_with_unawaited_results, delays_neither_a_pushed_result_nor_the_next_ones) {
  settlement awaited = run();
  awaited.results.back().push = true;
  settle(awaited);
  EXPECT_EQ(settled, sent);
  finish(unawaited_results::kInARow + 1);
  EXPECT_EQ(settled, sent - 1);
}

TEST_F(worker_with_unawaited_results, stops_waiting_when_no_result_has_joined) {
  finish(1, milliseconds(10));
  finish(3);
  EXPECT_EQ(transactions(), sizes(4, 1));
}

TEST_F(worker_with_unawaited_results, delays_no_other_kind_of_settlement) {
  finish(3);
  settle(run({{kHeaderMaxCrashes, "1"}}));
  settlement with_key = run();
  with_key.released.emplace_back();
  settle(with_key);
  settlement without_result = run();
  without_result.results.clear();
  settle(without_result);
  settlement checkpoint = run();
  checkpoint.final = false;
  settle(checkpoint);
  EXPECT_EQ(transactions(), sizes(4, 1));
}

TEST_F(worker_with_unawaited_results, commits_when_over_half_of_its_window_is_used) {
  t->resize(id, {8});
  finish(10);
  EXPECT_EQ(transactions(), sizes(2, 5));
  t->resize(id, {8, 1u << 20, 1});
  finish(3);
  EXPECT_EQ(transactions(), sizes(3, 1));
}

TEST_F(worker_with_unawaited_results, stores_them_immediately_when_it_loses_a_delivery) {
  finish(3);
  EXPECT_EQ(store->stored, sent - 3);
  l.post([this] { store->lose({last}); });
  l.run_until_idle();
  EXPECT_EQ(store->stored, sent);
}

TEST_F(worker_with_unawaited_results, does_not_wait_while_it_stops) {
  finish(3);
  const settlement running = run();
  t->unsubscribe(id, [](const maybe_failure&) {});
  settle(running);
  EXPECT_EQ(transactions(), (sizes{3, 1}));
}

}  // namespace
}  // namespace leveret::core::unawaited_results_test
