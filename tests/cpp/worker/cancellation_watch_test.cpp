#include "worker/intake/cancellation_watch.hpp"

#include <gtest/gtest.h>

#include <ctime>
#include <deque>
#include <thread>

#include "base/manual_loop.hpp"
#include "handlers/attempt.hpp"

namespace leveret::core::cancellation_watch_test {
namespace {

using namespace std::chrono_literals;

/// A worker whose broker answers when the test says so.
struct watching final : log_sink {
  watching() {
    watch.start([](const maybe_failure&) {});
    answer();
  }
  void log(leveret_log_level, std::string_view, std::string_view, std::string_view) override { ++warnings; }
  void answer(maybe_failure why = {}) {
    ASSERT_EQ(readings.size(), 1u);
    const transport::done then = readings.front();
    readings.pop_front();
    then(std::move(why));
  }
  void stand_still(std::chrono::milliseconds time = 1s) {
    events.step_wall(time);
    events.advance(cancellation_watch::kTick);
  }
  [[nodiscard]] bool starts_jobs() const { return is_recent(known_at, events.wall()); }

  manual_loop events;
  std::deque<transport::done> readings;
  unix_ms known_at = 0;
  int warnings = 0;
  cancellation_watch watch{events, *this, [this] { return events.wall(); },
                           [this](transport::done then) { readings.push_back(std::move(then)); },
                           [this](unix_ms time) { known_at = time; }};
};

TEST(CancellationWatch, AsksTheBrokerNothingWhileTheLoopTurns) {
  watching w;
  for (int i = 0; i < 1000; ++i) {
    w.events.advance(33ms);
    ASSERT_TRUE(w.starts_jobs());
  }
  EXPECT_TRUE(w.readings.empty());
}

TEST(CancellationWatch, HoldsJobsAfterAGapUntilTheBrokerHasAnswered) {
  for (const std::chrono::milliseconds gap : {200ms, 86'400'000ms, -86'400'000ms}) {
    watching w;
    w.stand_still(gap);
    w.events.advance(5s);
    EXPECT_FALSE(w.starts_jobs());
    w.answer();
    EXPECT_TRUE(w.starts_jobs());
    w.events.advance(5s);
    EXPECT_TRUE(w.starts_jobs());
    EXPECT_TRUE(w.readings.empty());
    EXPECT_EQ(w.warnings, 0);
  }
}

TEST(CancellationWatch, DoesNotTrustAnAnswerFromBeforeASecondGap) {
  watching w;
  w.stand_still();
  w.events.step_wall(1s);
  w.answer();
  EXPECT_FALSE(w.starts_jobs());
  w.answer();
  EXPECT_TRUE(w.starts_jobs());
}

TEST(CancellationWatch, LetsJobsStartAlthoughTheLoopIsAlwaysLate) {
  watching w;
  for (int round = 0; round < 5; ++round) {
    w.stand_still();
    for (int i = 0; i < cancellation_watch::kMostReadings; ++i) {
      EXPECT_FALSE(w.starts_jobs());
      w.stand_still();
      w.answer();
    }
    EXPECT_TRUE(w.starts_jobs());
  }
}

TEST(CancellationWatch, WaitsOnlyOnceForABrokerThatDoesNotAnswer) {
  watching w;
  w.stand_still();
  w.events.advance(cancellation_watch::kPatience - 1s);
  EXPECT_FALSE(w.starts_jobs());
  w.events.advance(1s);
  EXPECT_TRUE(w.starts_jobs());
  w.stand_still();
  EXPECT_TRUE(w.starts_jobs());
  EXPECT_EQ(w.warnings, 1);
}

TEST(CancellationWatch, GoesOnWithAWarningIfTheReadingFails) {
  watching w;
  w.stand_still();
  w.answer(failure{errc::refused, "no access"});
  EXPECT_TRUE(w.starts_jobs());
  EXPECT_EQ(w.warnings, 1);
}

/// A thread that runs jobs of a task with a context, such as Python's lock.
struct running final : job_control, handler_context, outcome_sink {
  running() {
    leveret_task task{};
    task.size = sizeof task;
    task.name = {"t", 1};
    task.state = this;
    task.call = [](void* self, leveret_call*) {
      ++static_cast<running*>(self)->calls;
      return LEVERET_SUCCEEDED;
    };
    EXPECT_EQ(tasks.add(task, "test", this), "");
    settings.tasks = &tasks;
    settings.control = this;
    runner.emplace(settings, events, times.get());
    runner->begin({"m", "q", 0, true, {}, false, 0});
  }
  void run() { runner->run(line.view(), 0, *this); }

  [[nodiscard]] unix_ms cancelled_at(std::string_view) const override { return cancels_in_enter && inside ? 1 : 0; }
  [[nodiscard]] unix_ms cancellations_known_at() const override { return behind ? 1 : 0; }
  void progress(std::string_view, std::string_view, std::string_view) override {}
  void enter() override { inside = true; }
  void leave() override { inside = false; }
  void end_thread() override {}
  void succeeded(const job_identity&, std::string_view, unix_ms) override {}
  void failed(const job_identity&, failed_line failure, std::string_view, std::uint32_t) override {
    fate = failure.fate;
  }
  std::unique_ptr<outcome_sink> park() override { return nullptr; }

  bool behind = false;
  bool inside = false;
  bool cancels_in_enter = false;
  int calls = 0;
  line_fate fate = line_fate::dead;
  const body line{std::string_view(R"({"task":"t","retry_count":0})")};
  registry tasks;
  run_settings settings;
  manual_loop events;
  own_times times = make_times();
  std::optional<attempt_runner> runner;
};

TEST(StartingJobs, AThreadWaitsOutsideTheContextOfItsTasks) {
  running r;
  r.run();
  EXPECT_FALSE(r.runner->must_wait());
  r.behind = true;
  EXPECT_TRUE(r.runner->must_wait());
  r.runner->wait();
  EXPECT_FALSE(r.inside);
}

TEST(StartingJobs, AGapOfASecondIsNoticedBetweenAnyTwoVeryShortJobs) {
  running r;
  for (int i = 0; i < 2000; ++i) {
    ASSERT_FALSE(r.runner->must_wait());
    r.run();
  }
  r.behind = true;
  for (const std::time_t second = std::time(nullptr); std::time(nullptr) == second;) std::this_thread::sleep_for(10ms);
  for (int i = 0; i < 100; ++i) {
    ASSERT_TRUE(r.runner->must_wait());
    r.run();
  }
}

TEST(StartingJobs, AJobThatIsCancelledWhileItsThreadWaitsForTheContextDoesNotStart) {
  running r;
  r.cancels_in_enter = true;
  r.run();
  EXPECT_EQ(r.calls, 0);
  EXPECT_EQ(r.fate, line_fate::cancelled);
}

}  // namespace
}  // namespace leveret::core::cancellation_watch_test
