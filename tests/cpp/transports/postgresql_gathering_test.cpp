#include <gtest/gtest.h>

#include <chrono>
#include <cstdint>

#include "transports/postgresql/driver/gathering.hpp"

namespace leveret::core::postgresql {
namespace {

/// The rounds of a second in which so many jobs come each millisecond. Without gathering, a consumer looks every 2 ms.
int rounds_in_a_second(gathering& g, gathering::moment& now, std::int64_t jobs) {
  int rounds = 0;
  for (const auto end = now + std::chrono::seconds(1); now < end; ++rounds) {
    const auto next = g.is_on() ? g.until() : now + std::chrono::milliseconds(2);
    g.on_look();
    g.on_emptied(jobs * ((next - now) / std::chrono::milliseconds(1)), next);
    now = next;
  }
  return rounds;
}

TEST(postgresql_gathering, a_stream_of_jobs_gets_a_round_every_ten_milliseconds) {
  for (const std::int64_t jobs : {1, 1000}) {
    gathering g;
    gathering::moment now(std::chrono::hours(1));
    EXPECT_NEAR(rounds_in_a_second(g, now, jobs), 100, 2);
  }
}

TEST(postgresql_gathering, a_single_job_does_not_wait) {
  gathering g;
  g.on_emptied(1, gathering::moment(std::chrono::hours(1)));
  EXPECT_FALSE(g.is_on());
}

TEST(postgresql_gathering, a_wait_ends_it_immediately_and_for_longer_than_callers_are_silent) {
  gathering g;
  gathering::moment now(std::chrono::hours(1));
  g.on_emptied(20, now);
  g.hurry(now);
  EXPECT_EQ(g.until(), now);
  for (int second = 0; second < 2 * kAnnounceWaitEvery.count(); ++second) EXPECT_GE(rounds_in_a_second(g, now, 2), 500);
  EXPECT_NEAR(rounds_in_a_second(g, now, 2), 100, 2);
}

}  // namespace
}  // namespace leveret::core::postgresql
