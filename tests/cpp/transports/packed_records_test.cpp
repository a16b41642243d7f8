#include "transports/sqlite/store/packed_records.hpp"

#include <gtest/gtest.h>

#include <functional>
#include <random>
#include <string>

namespace leveret::core::sqlite::packed_records_test {
namespace {

constexpr const char* kHead = "{\"time\":1,\"queue\":\"q\",\"ended\":[[1,1400,0]]}\n";

std::string record_with(const std::function<std::string(int)>& arguments, int jobs = 1400) {
  std::string record = kHead;
  for (int n = 0; n < jobs; ++n) record += R"({"task":"work","args":[)" + arguments(n) + "],\"retry_count\":0}\n";
  return record;
}

std::string number_of(int n) { return std::to_string(100'000 + n); }

TEST(packed_records, many_short_jobs_take_a_sixth_and_are_one_line_for_older_programs) {
  const std::string record = record_with(number_of);
  const std::string packed = pack_record(record).value_or(record);
  EXPECT_LT(packed.size(), record.size() / 6);
  EXPECT_EQ(packed.find('\n'), packed.size() - 1);
  EXPECT_EQ(unpack_record(packed), record);
}

TEST(packed_records, a_search_finds_whole_words) {
  const std::string record = record_with([](int n) { return "\"ann" + std::to_string(n) + "@a.de\""; });
  const std::string packed = pack_record(record).value_or("");
  EXPECT_NE(packed.find("ann17@a.de"), std::string::npos);
  EXPECT_EQ(unpack_record(packed), record);
}

TEST(packed_records, other_records_stay_as_older_programs_read_them) {
  EXPECT_FALSE(pack_record(record_with(number_of, 100)));
  EXPECT_FALSE(pack_record(record_with([](int n) { return std::string(200, ' ') + number_of(n); })));
  EXPECT_FALSE(pack_record(record_with([](int n) { return n == 9 ? "\"\x7f\"" : "1"; })));
  EXPECT_EQ(unpack_record(record_with(number_of)), record_with(number_of));
}

TEST(packed_records, whatever_is_packed_comes_back_unchanged) {
  std::mt19937 random(1);  // NOLINT(bugprone-random-generator-seed): repeatable
  const std::string bytes = "\n\r\"\\{}],1a\x7f\xc3\xa9\xff";
  int packed_ones = 0;
  for (int round = 0; round < 500; ++round) {
    std::string record = record_with([round](int n) { return round % 2 == 0 ? "" : number_of(n); }, 900);
    const std::size_t lines = record.size() - std::string(kHead).size();
    const std::size_t near = random() % 100;
    const std::size_t from_end = round % 3 == 0 ? near : round % 3 == 1 ? lines - 1 - near : random() % lines;
    record.replace(record.size() - 1 - from_end, random() % 50, 1, bytes[random() % bytes.size()]);
    const std::optional<std::string> packed = pack_record(record);
    packed_ones += packed ? 1 : 0;
    ASSERT_EQ(unpack_record(packed.value_or(record)), record);
  }
  EXPECT_GT(packed_ones, 50);
}

}  // namespace
}  // namespace leveret::core::sqlite::packed_records_test
