/// A program that only sends gives its connection to PostgreSQL back while it is idle.
#include <gtest/gtest.h>

#include <chrono>
#include <cstdlib>
#include <string>
#include <thread>

#include "cpp/support/program.hpp"
#include "cpp/support/session.hpp"

namespace leveret::test::postgresql_idle_test {
namespace {

TEST(postgresql_idle, a_sender_closes_its_connection_and_sends_again) {
  auto& server = testing_support::postgresql_server::shared();
  const auto has_closed = [&server] {
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(45);  // before the usual idle time
    while (std::stoi(server.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'idle'")) > 0) {
      if (std::chrono::steady_clock::now() > deadline) return false;
      std::this_thread::sleep_for(std::chrono::milliseconds(50));
    }
    return true;
  };
  ::setenv("LEVERET_POSTGRESQL_IDLE_MS", "100", 1);
  {
    session sender(server.new_url() + "&application_name=idle");
    sender.declare("jobs");
    for (int sent = 0; sent < 2; ++sent) {
      EXPECT_TRUE(has_closed());
      EXPECT_EQ(sender.transport().how_it_is().state, core::health_state::connected);
      sender.must_publish(make_messages("jobs", 1));
    }
    EXPECT_EQ(sender.queue("jobs").ready, 2u);
  }
  ::unsetenv("LEVERET_POSTGRESQL_IDLE_MS");
}

}  // namespace
}  // namespace leveret::test::postgresql_idle_test
