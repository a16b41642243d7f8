/// Who asked to hear of jobs that end hears of each kind of end, whichever function makes the settlement.
#include "settling/ended_jobs.hpp"

#include <gtest/gtest.h>

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "message/claim.hpp"
#include "settling/settling.hpp"

namespace ended_jobs_test {

using namespace leveret::core;

namespace {

constexpr unix_ms kNow = 1'767'225'600'000;
constexpr const char* kQueue = "leveret.ended.shop";

delivery delivered(const std::string& lines, std::vector<header> headers = {{kHeaderEnded, kQueue}}) {
  delivery d;
  d.token = 7;
  d.msg.id = "m";
  d.msg.queue = "mail";
  d.msg.data = body(lines);
  d.msg.headers = std::move(headers);
  return d;
}

/// A work that has ended as a test says.
class done_work final : public work {
 public:
  explicit done_work(delivery d) : work(std::move(d)) {}

  [[nodiscard]] bool started() const noexcept override { return true; }
  [[nodiscard]] bool has_unstarted() const noexcept override { return false; }
  void stop_starting() override {}
  void abandon_running() override {}
  [[nodiscard]] std::vector<result_chunk> take_results() override { return std::move(results); }
  [[nodiscard]] std::vector<failed_line> take_failures() override { return std::move(failures); }
  [[nodiscard]] std::vector<std::uint32_t> unended() const override { return {}; }
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t) const override { return {}; }
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override { return succeeded; }

  std::vector<result_chunk> results;
  std::vector<failed_line> failures;
  std::uint64_t succeeded = 0;
};

std::vector<std::string> told(planned& plan) {
  std::vector<std::string> lines;
  for (const message& m : plan.ended.take(kNow, seeded_random(1))) {
    EXPECT_EQ(m.queue, kQueue);
    EXPECT_EQ(m.find_header(kHeaderEnded), nullptr) << "notices would make notices";
    const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
    EXPECT_EQ(offsets.size(), m.jobs + 1);
    for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
      lines.emplace_back(m.data.view().substr(offsets[i], offsets[i + 1] - 1 - offsets[i]));
      refused_line why;
      EXPECT_TRUE(line_codec().check(lines.back(), why)) << why.text;
    }
  }
  return lines;
}

failed_line failed(line_fate fate, const std::string& id) {
  failed_line line;
  line.fate = fate;
  line.id = id;
  line.error = "disk full";
  line.next_retry_count = 2;
  if (fate == line_fate::dead) line.reason = kReasonException;
  line.text = fate == line_fate::dead ? dead_record(id, "t", "mail", kReasonException, "disk full", nullptr, "{}")
                                      : R"({"id":")" + id + R"(","task":"t","retry_count":2})";
  return line;
}

bool has(const std::string& text, const std::string& part) { return text.find(part) != std::string::npos; }

constexpr const char* kLine = "{\"task\":\"t\",\"args\":[1],\"headers\":{\"tenant\":\"north\"},\"retry_count\":1}\n";

TEST(EndedJobs, OfEachStateAreToldAndThoseThatGoOnAreNot) {
  std::string lines;
  for (int i = 0; i < 6; ++i) lines += kLine;
  done_work w(delivered(lines));
  w.succeeded = 2;
  w.results = {{"m", "", 1, 2, "{\"line\":1,\"results\":[4,null]}\n"}};
  w.failures = {failed(line_fate::dead, "m/3"), failed(line_fate::expired, "m/4"), failed(line_fate::cancelled, "m/5"),
                failed(line_fate::retry, "m/6")};
  line_returner returner;
  planned plan = plan_settlement(w, {}, kNow, seeded_random(1), returner);
  const std::vector<std::string> all = told(plan);
  ASSERT_EQ(all.size(), 1U) << "they ended together";
  EXPECT_TRUE(has(all[0], R"({"task":"leveret.ended","args":[{"message":"m","task":"t","queue":"mail",)"
                          R"("ended":1767225600000,"jobs":[{"line":1,"result":4,"job":{"task":"t","args":[1],)"
                          R"("headers":{"tenant":"north"},"retry_count":1}},{"line":2,"result":null,)"))
      << all[0];
  EXPECT_TRUE(has(all[0], R"({"line":3,"state":"dead","reason":"exception","error":"disk full","attempts":2,)"));
  EXPECT_TRUE(has(all[0], R"({"line":4,"state":"expired")"));
  EXPECT_TRUE(has(all[0], R"({"line":5,"state":"cancelled")"));
  EXPECT_FALSE(has(all[0], R"({"line":6)"));
  EXPECT_TRUE(plan.what.results.empty()) << "its sender wants none";
}

TEST(EndedJobs, AreHeardOfThroughRetriesAndReplays) {
  const header claimed{kHeaderClaim, "end 1767225600000 m/1 1:t:k"};
  done_work w(delivered(std::string(kLine) + kLine, {{kHeaderEnded, kQueue}, claimed, {kHeaderMaxCrashes, "1"}}));
  w.failures = {failed(line_fate::retry, "m/1"), failed(line_fate::dead, "m/2")};
  line_returner returner;
  const planned plan = plan_settlement(w, {}, kNow, seeded_random(1), returner);
  ASSERT_EQ(plan.what.publish.size(), 1U);
  for (const char* name : {kHeaderEnded, kHeaderClaim, kHeaderMaxCrashes}) {
    EXPECT_NE(plan.what.publish[0].find_header(name), nullptr) << name;
  }
  ASSERT_EQ(plan.what.dead.size(), 1U);
  EXPECT_TRUE(has(plan.what.dead[0].record, R"("ended":"leveret.ended.shop","max_crashes":"1","died":1767225600000)"))
      << plan.what.dead[0].record;
}

TEST(EndedJobs, ThatMustNotBeginTwiceAreRetriedInMessagesOfTheirOwn) {
  done_work w(delivered(std::string(kLine) + kLine, {{kHeaderMaxCrashes, "1"}}));
  w.failures = {failed(line_fate::retry, "m/1"), failed(line_fate::retry, "m/2")};
  line_returner returner;
  EXPECT_EQ(plan_settlement(w, {}, kNow, seeded_random(1), returner).what.publish.size(), 2U);
}

TEST(EndedJobs, ThatNeverRanAreToldToo) {
  line_returner returner;
  planned crashed = plan_crashed(delivered(kLine), 3, returner);
  planned refused = plan_refused(delivered(kLine), {kReasonDelivery, "no way"}, returner);
  planned moved = plan_move(delivered("{\n"), "mail.suspects", false, kNow, seeded_random(1), returner);
  planned long_one = plan_too_many_lines(delivered(kLine));
  for (planned* plan : {&crashed, &refused, &moved, &long_one}) {
    const std::vector<std::string> all = told(*plan);
    ASSERT_EQ(all.size(), 1U);
    EXPECT_TRUE(has(all[0], R"("state":"dead")")) << all[0];
  }
}

TEST(EndedJobs, OfResultsThatAreStoredEarlyAreToldWithThem) {
  done_work w(delivered(std::string(kLine) + kLine));
  w.results = {{"m", "", 2, 2, "{\"line\":2,\"value_type\":\"date\",\"result\":\"2026-01-02\"}\n"}};
  line_returner returner;
  planned plan = plan_results(w, kNow, returner);
  EXPECT_FALSE(plan.what.final);
  const std::vector<std::string> all = told(plan);
  ASSERT_EQ(all.size(), 1U);
  EXPECT_TRUE(has(all[0], R"("message":"m",)")) << all[0];
  EXPECT_TRUE(has(all[0], R"("line":2,)")) << all[0];
  EXPECT_TRUE(has(all[0], R"("value_type":"date","result":"2026-01-02")")) << all[0];
}

TEST(EndedJobs, SayWhenEachBeganAndStoredResultsDoNot) {
  std::string lines;
  for (int i = 1; i <= 5; ++i) lines += R"({"task":"t","args":[)" + std::to_string(i) + "],\"retry_count\":0}\n";
  delivery d = delivered(lines);
  d.msg.reply = "sender";
  done_work w(std::move(d));
  std::vector<result_collector> threads(2, result_collector("m", "sender"));
  threads[0].add("m", 1, "10", 100);
  threads[1].add("m", 2, "20", 100);
  threads[0].add("m", 3, "30", 100);
  threads[0].add("m", 4, "40", 101);
  w.results = result_collector::write(threads);
  std::vector<result_collector> later(1, result_collector("m", "sender"));
  later[0].add("m", 5, "50", 300);
  w.results = merge_chunks({w.results.at(0), result_collector::write(later).at(0)});
  line_returner returner;
  planned plan = plan_results(w, kNow, returner);
  const std::string notice = told(plan).at(0);
  EXPECT_TRUE(has(notice, R"({"lines":[1,2,3],"started":100,"results":[10,20,30],"jobs":[[1],[2],[3]]},)"
                          R"({"lines":[4],"started":101,"results":[40],"jobs":[[4]]},{"lines":[5],"started":300,)"))
      << notice;
  EXPECT_EQ(plan.what.results.at(0).data, "{\"line\":1,\"results\":[10,20,30,40]}\n{\"line\":5,\"result\":50}\n");
}

TEST(EndedJobs, OfDifferentTasksInOneMessageAreToldUnderTheirOwn) {
  std::string lines;
  for (const char task : std::string("aaabbbaaa"))
    lines += std::string(R"({"task":")") + task + "\",\"retry_count\":0}\n";
  done_work w(delivered(lines));
  w.results = {{"m", "", 1, 9, "{\"line\":1,\"count\":9,\"result\":null}\n"}};
  line_returner returner;
  planned plan = plan_results(w, kNow, returner);
  const std::vector<std::string> all = told(plan);
  ASSERT_EQ(all.size(), 3U);
  EXPECT_TRUE(has(all[1], R"("task":"b",)") && has(all[1], R"("lines":[4,5,6])")) << all[1];
  EXPECT_TRUE(has(all[2], R"("task":"a",)") && has(all[2], R"("lines":[7,8,9])")) << all[2];
}

TEST(EndedJobs, AreToldWithoutAResultWhoseTypeIsTooDeep) {
  done_work w(delivered(kLine));
  const std::string type = std::string(kMaxDepth + 1, '[') + std::string(kMaxDepth + 1, ']');
  w.results = {{"m", "", 1, 1, R"({"line":1,"value_type":)" + type + ",\"result\":1}\n"}};
  line_returner returner;
  planned plan = plan_results(w, kNow, returner);
  const std::vector<std::string> all = told(plan);
  ASSERT_EQ(all.size(), 1U);
  EXPECT_TRUE(has(all[0], R"({"line":1,"cut":true,"job":)")) << all[0];
}

TEST(EndedJobs, OfALargeMessageAreToldInFewMessages) {
  std::string lines;
  for (int i = 0; i < 2'000; ++i) lines += kLine;
  done_work w(delivered(lines));
  w.succeeded = 2'000;
  w.results = {{"m", "", 1, 2'000, "{\"line\":1,\"count\":2000,\"result\":null}\n"}};
  line_returner returner;
  planned plan = plan_settlement(w, {}, kNow, seeded_random(1), returner);
  const std::vector<message> notices = plan.ended.take(kNow, seeded_random(1));
  EXPECT_LT(notices.size(), 10U);
  std::uint32_t jobs = 0;
  for (const message& m : notices) jobs += m.jobs;
  EXPECT_LT(jobs, 100U) << "each tells of several jobs";
}

TEST(EndedJobs, OfLinesThatNameAnotherIdAreToldUnderIt) {
  const std::string retried = R"({"id":"first/9","task":"t","args":[1],"retry_count":1})";
  const std::string other = R"({"task":"t","args":[{"id":1}],"retry_count":0})";
  done_work w(delivered(kLine + retried + "\n" + other + "\n"));
  w.succeeded = 3;
  w.results = {{"m", "", 1, 3, "{\"line\":1,\"result\":1}\n{\"line\":3,\"result\":3}\n"},
               {"first", "", 9, 9, "{\"line\":9,\"result\":2}\n"}};
  line_returner returner;
  planned plan = plan_settlement(w, {}, kNow, seeded_random(1), returner);
  const std::vector<std::string> all = told(plan);
  ASSERT_EQ(all.size(), 2U);
  EXPECT_TRUE(has(all[0], R"({"lines":[3],"results":[3],"jobs":[{"args":[{"id":1}]}]})")) << all[0];
  EXPECT_TRUE(has(all[1], R"("message":"first",)")) << all[1];
  EXPECT_TRUE(has(all[1], R"({"line":9,"result":2,"job":)" + retried)) << all[1];
}

TEST(AddAgain, PublishesANoticeOfSeveralJobsAsOneForEach) {
  const std::string line =
      R"({"id":"n/1","task":"leveret.ended","args":[{"jobs":[{"line":1},{"line":2}]}],"retry_count":1})";
  delivery d = delivered(line + "\n");
  packer lines;
  add_again(lines, d.msg, line);
  EXPECT_EQ(lines.take()[0].jobs, 1U) << "in another queue it is a job like others";
  d.msg.queue = kQueue;
  add_again(lines, d.msg, line);
  EXPECT_EQ(lines.take()[0].jobs, 2U);
}

TEST(EndedJobs, CostNothingWhereNobodyHears) {
  done_work w(delivered(kLine, {}));
  w.succeeded = 1;
  line_returner returner;
  EXPECT_TRUE(plan_settlement(w, {}, kNow, seeded_random(1), returner).ended.empty());
}

TEST(HearOfEnds, TakesTheWorkersQueueWhereTheMessageNamesNone) {
  delivery d = delivered(kLine, {});
  set_notice_queue(d, "");
  EXPECT_TRUE(d.msg.headers.empty());
  set_notice_queue(d, kQueue);
  ASSERT_NE(d.msg.find_header(kHeaderEnded), nullptr);
  EXPECT_EQ(*d.msg.find_header(kHeaderEnded), kQueue);
  delivery own = delivered(kLine);
  set_notice_queue(own, "leveret.ended.other");
  EXPECT_EQ(*own.msg.find_header(kHeaderEnded), kQueue);
  delivery notice = delivered(kLine, {});
  notice.msg.queue = kQueue;
  set_notice_queue(notice, kQueue);
  EXPECT_TRUE(notice.msg.headers.empty());
}

TEST(HearOfEnds, BelievesNothingOfARefusedMessage) {
  delivery d = delivered(kLine, {{kHeaderEnded, "somebody's"}});
  d.refused = refused_delivery{kReasonUnsigned, "no signature"};
  set_notice_queue(d, "");
  EXPECT_TRUE(d.msg.headers.empty());
}

}  // namespace

}  // namespace ended_jobs_test
