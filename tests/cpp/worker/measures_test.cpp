#include "worker/reporting/measures.hpp"

#include <gtest/gtest.h>

#include <string>
#include <utility>

#include "codec/codec.hpp"

namespace measures_test {

using namespace leveret::core;

namespace {

leveret_outcome succeed(void*, leveret_call*) { return LEVERET_SUCCEEDED; }

class measured : public testing::Test {
 protected:
  measured() {
    for (const std::string name : {"resize", "mail"}) {
      leveret_task task{};
      task.size = sizeof task;
      task.name = {name.data(), name.size()};
      task.max_retries = -1;
      task.call = succeed;
      EXPECT_EQ(tasks_.add(task, "test"), "");
    }
  }

  static failed_line failed(line_fate fate, std::string error, std::string task = "mail") {
    failed_line line;
    line.fate = fate;
    line.id = "0/1";
    line.task = std::move(task);
    line.error = std::move(error);
    return line;
  }

  registry tasks_;
};

bool has(const std::string& text, const std::string& part) { return text.find(part) != std::string::npos; }

}  // namespace

TEST_F(measured, all_registered_tasks_are_there_from_the_start_and_no_other_comes) {
  measures all(tasks_);
  planned plan;
  plan.of(key_of("resize")).succeeded = 3;
  plan.of(key_of("resize")).dead = 1;
  plan.of(key_of("nobody")).dead = 5;
  all.count(plan, "native", 1);
  all.count(plan, "native", 1);
  const std::string json = all.json(std::vector<const times_table*>(), 0);
  EXPECT_TRUE(has(json, R"({"tasks":{"mail":{"succeeded":0,"dead":0,"expired":0,"cancelled":0,"retried":0,"run":[0,)"));
  EXPECT_TRUE(has(json, R"("resize":{"succeeded":6,"dead":2,)"));
  EXPECT_FALSE(has(json, "nobody"));
}

TEST_F(measured, a_report_of_many_tasks_has_only_those_with_jobs) {
  for (std::size_t i = 0; i < measures::kReportedUnused; ++i) {
    const std::string name = "unused" + std::to_string(i);
    leveret_task task = tasks_.tasks().front()->abi;
    task.name = {name.data(), name.size()};
    ASSERT_EQ(tasks_.add(task, "test"), "");
  }
  measures all(tasks_);
  planned plan;
  plan.of(key_of("resize")).cancelled = 1;
  all.count(plan, "native", 1);
  const std::string json = all.json(std::vector<const times_table*>(), 0);
  EXPECT_TRUE(has(json, R"({"tasks":{"resize":{)"));
  EXPECT_FALSE(has(json, "unused"));
}

TEST_F(measured, keeps_the_newest_ten_failures_with_the_first_line_of_their_errors) {
  measures all(tasks_);
  for (int i = 0; i < 12; ++i) {
    planned plan;
    plan.again.push_back(failed(line_fate::retry, "no " + std::to_string(i) + "\n\nTraceback"));
    all.count(plan, "photos.shard.3", i);
  }
  planned plan;
  plan.dead.push_back(failed(line_fate::dead, std::string(499, 'x') + "\u20ac and more"));
  all.count(plan, "photos.priority.high", 12);
  const std::string json = all.json(std::vector<const times_table*>(), 0);
  EXPECT_FALSE(has(json, R"("error":"no 2")"));
  EXPECT_TRUE(has(json, R"("causes":[{"task":"mail","cause":"no #","count":12,"first":0,"time":11,"error":"no 11",)"));
  EXPECT_TRUE(
      has(json, R"("failures":[{"job":"0/1","task":"mail","queue":"photos","time":3,"error":"no 3","last":false})"));
  EXPECT_TRUE(has(json, R"("queue":"photos","time":12,"error":")" + std::string(499, 'x') + R"(","last":true}])"));
}

TEST_F(measured, keeps_the_failure_of_a_task_that_fails_rarely) {
  measures all(tasks_);
  const auto fail = [&all](const std::string& task, int times) {
    for (int i = 0; i < times; ++i) {
      planned plan;
      plan.dead.push_back(failed(line_fate::dead, "no", task));
      all.count(plan, "native", i);
    }
  };
  fail("mail", 100);
  fail("pay", 1);
  fail("mail", 100);
  EXPECT_TRUE(has(all.json(std::vector<const times_table*>(), 0), R"("task":"pay")"));
}

TEST_F(measured, a_task_has_a_share_of_the_causes_and_an_idle_cause_makes_room) {
  measures all(tasks_);
  const auto fail = [&all](const std::string& task, const std::string& error, unix_ms now) {
    planned plan;
    plan.dead.push_back(failed(line_fate::dead, error, task));
    all.count(plan, "native", now);
    return has(all.json(std::vector<const times_table*>(), 0), task + R"(","cause":")" + error + R"(","count":1,)");
  };
  for (std::size_t i = 1; i <= causes::kMostOfTask; ++i) EXPECT_TRUE(fail("mail", std::string(i, 'x'), 1));
  EXPECT_FALSE(fail("mail", "new", 1));
  for (std::size_t i = causes::kMostOfTask; i < causes::kMost; ++i) EXPECT_TRUE(fail(std::to_string(i), "no", 2));
  EXPECT_FALSE(fail("resize", "no", causes::kIdle));
  EXPECT_TRUE(fail("mail", "new", 1 + causes::kIdle));
  EXPECT_TRUE(fail("resize", "no", 1 + causes::kIdle));
}

TEST_F(measured, a_job_of_an_old_message_runs_since_the_look_before_its_first) {
  measures all(tasks_);
  const auto since = [&all](const std::string& id, unix_ms now) {
    running_job job;
    job.id = id;
    job.since = 100;
    return all.with_starts({job}, now).at(0).since;
  };
  EXPECT_EQ(since("0/1", 5'000), 100);
  EXPECT_EQ(since("0/2", 10'000), 5'000);
  EXPECT_EQ(since("0/2", 15'000), 5'000);
}

}  // namespace measures_test
