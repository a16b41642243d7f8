#include "handlers/attempt_times.hpp"

#include <gtest/gtest.h>

#include <numeric>
#include <string>

#include "base/manual_loop.hpp"
#include "message/ids.hpp"

namespace attempt_times_test {

using namespace leveret::core;
using namespace std::chrono_literals;

namespace {

constexpr unix_ms kNow = 1'767'225'600'000;

class watch : public testing::Test {
 protected:
  watch() {
    task_.name = "resize";
    task_.key = key_of("resize");
  }

  /// One attempt, and what the pool does behind it.
  void run(std::chrono::nanoseconds took, std::string_view job = {}) {
    events_.pass_to(events_.now() + took);
    if (times_.ended()) times_.look(job);
  }
  [[nodiscard]] std::uint64_t count(task_key key, std::size_t place) {
    return times_rows(*table_).find(key)->counts[place];
  }
  [[nodiscard]] std::uint64_t all(task_key key) {
    const times_row& row = *times_rows(*table_).find(key);
    return std::accumulate(std::begin(row.counts), std::end(row.counts), std::uint64_t{0});
  }

  manual_loop events_{kNow};
  own_times table_ = make_times();
  attempt_times times_{table_.get(), events_};
  registered_task task_;
  const task_key resize_ = key_of("resize");
  const task_key mail_ = key_of_queue("mail");
};

}  // namespace

TEST_F(watch, a_duration_belongs_to_the_first_bound_that_it_does_not_pass) {
  EXPECT_EQ(place_of(0ns), 0u);
  EXPECT_EQ(place_of(1ms), 0u);
  EXPECT_EQ(place_of(1ms + 1ns), 1u);
  EXPECT_EQ(place_of(3'600s), 13u);
  EXPECT_EQ(place_of(3'601s), 14u);
}

TEST_F(watch, measures_slow_jobs_one_by_one_and_how_long_they_waited) {
  times_.begin("mail", "any", kNow - 2'000);
  times_.of_task(task_);
  run(20ms);
  run(200ms);
  run(20ms);
  times_.end();
  EXPECT_EQ(count(resize_, 3), 2u);
  EXPECT_EQ(count(resize_, 5), 1u);
  EXPECT_EQ(times_rows(*table_).find(resize_)->nanoseconds, 240'000'000u);
  EXPECT_EQ(count(mail_, 7), 3u) << "2 to 2.22 s";
}

TEST_F(watch, a_message_without_a_due_time_was_due_when_it_was_sent) {
  times_.begin("mail", make_message_id(kNow - 50, seeded_random(1)), 0);
  times_.of_task(task_);
  run(1us);
  times_.end();
  EXPECT_EQ(count(mail_, 4), 1u);
}

TEST_F(watch, counts_every_quick_job_and_gives_a_slow_one_among_them_its_time) {
  times_.begin("mail", "any", kNow);
  times_.of_task(task_);
  for (int i = 0; i < 5'000; ++i) run(100ns);
  run(30ms);
  for (int i = 0; i < 5'000; ++i) run(100ns);
  times_.end();
  EXPECT_EQ(all(resize_), 10'001u);
  EXPECT_EQ(all(mail_), 10'001u);
  EXPECT_EQ(count(resize_, 0), 10'000u);
  EXPECT_EQ(count(resize_, 3) + count(resize_, 4), 1u);
}

TEST_F(watch, a_crash_loses_only_the_quick_jobs_since_the_clock_was_read) {
  times_.begin("mail", "any", kNow);
  times_.of_task(task_);
  for (int i = 0; i < 5'000; ++i) run(100ns, "job");
  EXPECT_GE(all(resize_), 5'000u - 31);
}

TEST_F(watch, keeps_some_jobs_that_succeeded) {
  times_.begin("mail", "any", kNow);
  times_.of_task(task_);
  for (int i = 0; i < 30; ++i) run(100ms, "job/" + std::to_string(i));
  EXPECT_GE(table_->sampled, 5u);
  EXPECT_LE(table_->sampled, 6u) << "one in half a second";
  EXPECT_EQ(table_->samples[0].nanoseconds, 100'000'000u);
}

TEST_F(watch, what_a_thread_of_another_process_began_goes_on_in_the_same_rows) {
  for (int thread = 0; thread < 2; ++thread) {
    attempt_times next(table_.get(), events_);
    next.begin("mail", "any", kNow);
    next.of_task(task_);
    ASSERT_TRUE(next.ended());
    next.look({});
  }
  EXPECT_EQ(all(resize_), 2u);
  EXPECT_EQ(table_->used, 2u);
}

}  // namespace attempt_times_test
