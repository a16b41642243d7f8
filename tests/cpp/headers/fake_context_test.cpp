// Handlers called by unit tests of users: leveret/testing.hpp.
#include <gtest/gtest.h>

#include <chrono>
#include <leveret/outcome.hpp>
#include <leveret/testing.hpp>
#include <stdexcept>
#include <string>

namespace fake_context_test {

namespace {

using namespace std::chrono_literals;

int resize(leveret::context& about, int width) {
  if (about.cancelled()) leveret::reject("cancelled");
  if (about.stopping()) leveret::retry_after(5s, "stopping", false);
  about.set_progress(0.5, "half");
  about.log(leveret::log_level::warning, about.header("tenant").value_or("nobody"));
  return about.last_attempt() ? 0 : width;
}

TEST(FakeContext, IsWhatTheTestSays) {
  leveret::fake_context about;
  about.headers = {{"tenant", "acme"}, {"trace", "7"}};
  EXPECT_EQ(resize(about, 80), 80);
  EXPECT_EQ(about.logs.at(0).text, "acme");
  EXPECT_EQ(about.progress.at(0).fraction, 0.5);
  EXPECT_EQ(about.progress.at(0).text, "half");
  leveret::context& seen = about;
  EXPECT_EQ(seen.headers(), about.headers);
  EXPECT_FALSE(seen.deadline().has_value());
  about.last_attempt = true;
  EXPECT_EQ(resize(about, 80), 0);
}

TEST(FakeContext, TellsWhatTheHandlerAsksFor) {
  leveret::fake_context about;
  about.stopping = true;
  try {
    resize(about, 80);
    FAIL();
  } catch (const leveret::retry_requested& asked) {
    EXPECT_EQ(asked.delay, 5s);
    EXPECT_FALSE(asked.charged);
  }
  about.cancelled = true;
  EXPECT_THROW(resize(about, 80), leveret::rejected);
}

TEST(FakeContext, RefusesProgressAsAWorkerDoes) {
  leveret::fake_context about;
  EXPECT_THROW(static_cast<leveret::context&>(about).set_progress(1.5), std::invalid_argument);
}

}  // namespace

}  // namespace fake_context_test
