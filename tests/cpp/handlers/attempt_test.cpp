/// What a handler may say of its job's next attempt, and what is told of attempts for those who hear of ended jobs.
#include "handlers/attempt.hpp"

#include <gtest/gtest.h>

#include <functional>
#include <string>
#include <utility>

#include "base/manual_loop.hpp"

namespace attempt_test {

using namespace leveret::core;

namespace {

struct outcome {
  bool succeeded = false;
  std::string result;
  unix_ms started = 0;
  failed_line failure;
};

class kept_outcome final : public outcome_sink {
 public:
  void succeeded(const job_identity&, std::string_view json, unix_ms started) override {
    last.started = started;
    last.succeeded = true;
    last.result = json;
  }
  void failed(const job_identity&, failed_line failure, std::string_view, std::uint32_t) override {
    last.failure = std::move(failure);
  }
  std::unique_ptr<outcome_sink> park() override { return nullptr; }

  outcome last;
};

class told_cancelled final : public job_control {
 public:
  [[nodiscard]] unix_ms cancelled_at(std::string_view) const override { return asked++ > 0 ? 1 : 0; }
  void progress(std::string_view, std::string_view, std::string_view) override {}

  mutable int asked = 0;  // the first question comes before the job starts
};

using handler = std::function<leveret_outcome(leveret_call&)>;

/// Runs a line of the task "t", which may be retried once.
outcome run(handler body_of_task, const std::string& line, std::vector<header> headers = {},
            job_control* control = nullptr) {
  leveret_task task{};
  task.size = sizeof task;
  task.name = {"t", 1};
  task.max_retries = 1;
  task.state = &body_of_task;
  task.call = [](void* state, leveret_call* call) { return (*static_cast<handler*>(state))(*call); };
  registry tasks;
  EXPECT_EQ(tasks.add(task, "test"), "");
  run_settings settings;
  settings.tasks = &tasks;
  settings.worker = "w";
  settings.control = control;
  manual_loop events(1'767'225'600'000);
  attempt_runner runner(settings, events);
  message m;
  m.id = "m";
  m.queue = "q";
  m.data = body(line);
  m.headers = std::move(headers);
  runner.begin(view_of(m));
  kept_outcome sink;
  runner.run(m.data.view(), 0, sink);
  return sink.last;
}

leveret_outcome again(leveret_call& call, next_attempt next) {
  call.failure = "later";
  call.delay_ms = 5'000;
  call.next = std::move(next);
  return LEVERET_RETRY_AFTER;
}

constexpr const char* kSecond = R"({"task":"t","args":[1],"retry_count":1,"headers":{"tenant":"north"}})";

TEST(NextAttempt, ThatIsNotChargedLeavesTheRetryCountAsItIs) {
  const outcome charged = run([](leveret_call& call) { return again(call, {}); }, kSecond);
  EXPECT_EQ(charged.failure.fate, line_fate::dead) << "one retry is allowed";
  const outcome free =
      run([](leveret_call& call) { return again(call, {false, true, false, {}, {}, {}, {}}); }, kSecond);
  EXPECT_EQ(free.failure.fate, line_fate::retry_after);
  EXPECT_EQ(free.failure.delay.count(), 5'000);
  EXPECT_EQ(free.failure.text, R"({"id":"m/1","task":"t","args":[1],"retry_count":1,"headers":{"tenant":"north"}})");
}

TEST(NextAttempt, MayHaveOtherArguments) {
  const outcome other =
      run([](leveret_call& call) { return again(call, {false, true, true, "[2]", R"({"run":3})", {}, {}}); }, kSecond);
  EXPECT_EQ(other.failure.text,
            R"({"id":"m/1","task":"t","retry_count":1,"headers":{"tenant":"north"},"args":[2],"kwargs":{"run":3}})");
  const std::string large = "[\"" + std::string(kMaxLineBytes, 'x') + "\"]";
  const outcome too_large =
      run([&](leveret_call& call) { return again(call, {false, true, true, large, {}, {}, {}}); }, kSecond);
  EXPECT_EQ(too_large.failure.fate, line_fate::dead);
}

TEST(NextAttempt, IsToldOfBefore) {
  bool last = false;
  const handler ask = [&last](leveret_call& call) {
    last = call.last_attempt();
    return LEVERET_SUCCEEDED;
  };
  run(ask, R"({"task":"t","retry_count":0})");
  EXPECT_FALSE(last);
  run(ask, kSecond);
  EXPECT_TRUE(last);
  run(ask, R"({"task":"t","retry_count":1,"max_retries":2})");
  EXPECT_FALSE(last);
}

TEST(NextAttempt, DoesNotComeForAJobThatWasCancelledMeanwhile) {
  told_cancelled control;
  const outcome ended =
      run([](leveret_call& call) { return again(call, {}); }, R"({"task":"t","retry_count":0})", {}, &control);
  EXPECT_EQ(ended.failure.fate, line_fate::cancelled);
}

TEST(Attempt, SaysWhenItBeganIfSomebodyHearsOfTheEnd) {
  const handler seven = [](leveret_call& call) {
    call.result.raw_trusted("7");
    return LEVERET_SUCCEEDED;
  };
  EXPECT_EQ(run(seven, kSecond).started, 0);
  const std::vector<header> heard{{kHeaderEnded, "leveret.ended.shop"}};
  EXPECT_EQ(run(seven, kSecond, heard).result, "7");
  EXPECT_EQ(run(seven, kSecond, heard).started, 1'767'225'600'000);
  EXPECT_EQ(run([](leveret_call&) { return LEVERET_SUCCEEDED; }, kSecond, heard).started, 1'767'225'600'000);
  const outcome dead = run([](leveret_call&) { return LEVERET_REJECTED; }, kSecond, heard);
  EXPECT_EQ(dead.failure.started, 1'767'225'600'000);
  EXPECT_EQ(dead.failure.next_retry_count, 2U);
}

}  // namespace

}  // namespace attempt_test
