/// A consumer lets jobs and settlements gather. Its clock stands still, so the speed of the machine does not matter.
#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/program.hpp"
#include "cpp/support/session.hpp"
#include "message/large.hpp"
#include "transports/postgresql/driver/gathering.hpp"

namespace leveret::test::postgresql_rounds_test {
namespace {

struct stopped_clock final : core::loop {
  void post(task t) override { real->post(std::move(t)); }
  timer_id at(clock::time_point when, task t) override { return real->after(when - now(), std::move(t)); }
  void cancel(timer_id id) override { real->cancel(id); }
  [[nodiscard]] clock::time_point now() const override { return start + std::chrono::milliseconds(passed_ms.load()); }
  [[nodiscard]] core::unix_ms wall() const override { return real->wall(); }
  [[nodiscard]] bool on_loop() const override { return real->on_loop(); }

  core::loop* real = nullptr;
  const clock::time_point start = clock::now();
  std::atomic<int> passed_ms{0};
};

TEST(postgresql_rounds, jobs_and_settlements_wait_ten_milliseconds_unless_a_caller_waits) {
  auto& server = testing_support::postgresql_server::shared();
  const std::string url = server.new_url();
  stopped_clock time;
  session sender(url);
  session worker([&](core::loop& real) {
    time.real = &real;
    return core::open_transport(url, time, {});
  });
  // The consumer has a turn between two requests, so it has then done all that is due.
  const auto catch_up = [&] {
    for (int turn = 0; turn < 6; ++turn) worker.stats("jobs");
  };
  const auto notify = [&](const std::string& text) {
    server.sql("SELECT pg_notify('" + url.substr(url.rfind('=') + 1) + "', '" + text + "')");
    catch_up();
  };
  const auto send_five = [&] {
    sender.must_publish(make_messages("jobs", 5));
    notify("jobs 0 0 jobs");
  };
  sender.declare("jobs");
  subscription jobs(worker, "jobs", {100, 1u << 20});
  catch_up();
  notify("jobs 0 0 jobs");  // as under steady load
  send_five();
  ASSERT_EQ(jobs.delivered(), 5u);

  core::settlement ended;
  ended.token = jobs.next().token;
  worker.transport().settle({ended}, [](const auto&) {});
  time.passed_ms = 9;
  send_five();
  EXPECT_EQ(jobs.delivered(), 5u);
  EXPECT_EQ(sender.queue("jobs").running, 5u);

  time.passed_ms = 10;
  catch_up();
  EXPECT_EQ(jobs.delivered(), 10u);
  EXPECT_EQ(sender.queue("jobs").running, 9u);

  send_five();
  EXPECT_EQ(jobs.delivered(), 10u);
  notify(core::postgresql::kCallerWaits);
  EXPECT_EQ(jobs.delivered(), 15u);
}

TEST(postgresql_rounds, a_small_settlement_shares_its_transaction_with_no_large_one_behind_it) {
  auto& server = testing_support::postgresql_server::shared();
  const auto transactions_with = [&](std::size_t bytes) {
    const std::string url = server.new_url();
    session worker(url);
    worker.declare("jobs");
    worker.declare("next");
    worker.must_publish(make_messages("jobs", 2));
    subscription jobs(worker, "jobs", {2, 1u << 20});
    std::vector<core::settlement> both(2);
    for (core::settlement& each : both) each.token = jobs.next().token;
    both[0].publish = {make_message("next", "1\n")};
    both[1].publish = {make_message("next", std::string(bytes - 1, '2') + '\n')};
    for (const auto& outcome : worker.settle(std::move(both))) EXPECT_EQ(outcome.status, core::settle_status::settled);
    return server.sql("SELECT count(DISTINCT xid) FROM " + url.substr(url.rfind('=') + 1) + ".ready");
  };
  EXPECT_EQ(transactions_with(2), "1");
  EXPECT_EQ(transactions_with(core::kSmallBytes + 1), "2");
}

}  // namespace
}  // namespace leveret::test::postgresql_rounds_test
