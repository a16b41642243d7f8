// When the gates of jobs with steps begin to expire.
#include "settling/waits.hpp"

#include <gtest/gtest.h>

#include <string>
#include <utility>
#include <vector>

namespace leveret::core::waits_test {
namespace {

using names = std::vector<std::string>;

/// Three jobs, `m/1` to `m/3`. The test says what has become of them.
class told_work final : public work {
 public:
  told_work() : work(three_jobs()) {}

  [[nodiscard]] bool started() const noexcept override { return true; }
  [[nodiscard]] bool has_unstarted() const noexcept override { return false; }
  void stop_starting() override { unstarted_ = {2}; }
  void abandon_running() override {}
  [[nodiscard]] std::vector<result_chunk> take_results() override { return {}; }
  [[nodiscard]] std::vector<failed_line> take_failures() override { return std::exchange(failures, {}); }
  [[nodiscard]] std::vector<std::uint32_t> unended() const override { return {}; }
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t) const override { return {}; }
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override { return 0; }

  std::vector<failed_line> failures;

 private:
  static delivery three_jobs() {
    delivery d;
    d.msg.id = "m";
    d.msg.queue = "q";
    d.msg.data = body("{\"task\":\"t\"}\n{\"task\":\"t\"}\n{\"task\":\"t\"}\n");
    return d;
  }
};

struct one_cancelled final : job_control {
  [[nodiscard]] unix_ms cancelled_at(std::string_view job) const override { return job == "m/1" ? 1 : 0; }
  void progress(std::string_view, std::string_view, std::string_view) override {}
};

struct waits : testing::Test {
  static job_steps steps_of(const std::string& job) { return {job, steps_gate(job, 0)}; }
  gate_changes settle_the_end() {
    return plan_settlement(jobs, settings, 0, random, returner, 1, 0, &steps).what.changed_gates();
  }

  told_work jobs;
  std::vector<job_steps> steps;
  settling_settings settings;
  const random_source random = seeded_random(1);
  line_returner returner;
};

TEST_F(waits, a_job_that_was_parked_with_a_part_of_its_message_keeps_steps_that_are_noted_later) {
  failed_line& parked = jobs.failures.emplace_back();
  parked.fate = line_fate::parked;
  parked.id = "m/1";
  parked.text = R"({"id":"m/1","task":"t"})";
  jobs.stop_starting();
  ended_lines ended{{}, jobs.take_failures(), {1}};
  EXPECT_EQ(plan_part(jobs, ended, settings, 0, random, returner, 1, steps).what.gates->parked.size(), 1U);
  steps.push_back(steps_of("m/1"));
  steps.push_back(steps_of("m/2"));
  EXPECT_EQ(settle_the_end().finished, (names{"job m/2 0", "told m/2"}));
}

TEST_F(waits, the_cancellation_of_a_job_that_returns_still_reaches_its_children) {
  const one_cancelled control;
  settings.control = &control;
  steps = {steps_of("m/1"), steps_of("m/2")};
  EXPECT_EQ(settle_the_end().sealed, names{"job m/2 0"});
}

}  // namespace
}  // namespace leveret::core::waits_test
