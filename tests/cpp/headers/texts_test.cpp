// What travels as a string: the forms are those of Python's values (contracts/README.md, Value types).
#include "leveret/texts.hpp"

#include <gtest/gtest.h>

#include <chrono>
#include <cstddef>
#include <filesystem>
#include <string>
#include <vector>

namespace leveret::detail::texts_test {
namespace {

using namespace std::chrono_literals;
using system_time = std::chrono::system_clock::time_point;
using days = std::chrono::duration<int, std::ratio<86'400>>;
using date = std::chrono::time_point<std::chrono::system_clock, days>;

template <class T>
T read(std::string_view text) {
  T out{};
  const char* wrong = as_text<T>::read(text, out);
  EXPECT_EQ(wrong, nullptr) << text << ": " << wrong;
  return out;
}
template <class T>
bool is_refused(std::string_view text) {
  T out{};
  return as_text<T>::read(text, out) != nullptr;
}

TEST(Texts, BytesAreBase64) {
  using bytes = std::vector<unsigned char>;
  EXPECT_EQ(as_text<bytes>::write({}), "");
  EXPECT_EQ(as_text<bytes>::write({0}), "AA==");
  EXPECT_EQ(as_text<bytes>::write({0, 1}), "AAE=");
  EXPECT_EQ(as_text<bytes>::write({255, 254, 253, 0}), "//79AA==");
  for (std::size_t size = 0; size < 20; ++size) {
    bytes all;
    for (std::size_t i = 0; i < size; ++i) all.push_back(static_cast<unsigned char>(i * 37));
    EXPECT_EQ(read<bytes>(as_text<bytes>::write(all)), all);
  }
  EXPECT_EQ(read<std::vector<std::byte>>("/w=="), std::vector<std::byte>{std::byte{255}});
  for (const char* text : {"A", "AA", "AAA", "A===", "AA-_", "AAE =", "=AAA"})
    EXPECT_TRUE(is_refused<bytes>(text)) << text;
}

TEST(Texts, DurationsAreIso8601) {
  using std::chrono::milliseconds;
  EXPECT_EQ(as_text<milliseconds>::write(0ms), "PT0S");
  EXPECT_EQ(as_text<milliseconds>::write(1500ms), "PT1.5S");
  EXPECT_EQ(as_text<milliseconds>::write(-1500ms), "-PT1.5S");
  EXPECT_EQ(as_text<milliseconds>::write(24h + 5ms), "P1DT0.005S");
  EXPECT_EQ(as_text<std::chrono::hours>::write(48h), "P2D");
  EXPECT_EQ(read<milliseconds>("P1DT0.5S"), 24h + 500ms);
  EXPECT_EQ(read<milliseconds>("-PT1.5S"), -1500ms);
  EXPECT_EQ(read<milliseconds>("P1W"), 168h);
  EXPECT_EQ(read<std::chrono::seconds>("PT1H2M3S"), 3723s);
  EXPECT_DOUBLE_EQ(read<std::chrono::duration<double>>("PT0.25S").count(), 0.25);
  for (const char* text : {"", "P", "PT", "1S", "PT1", "PT1.S", "P1S", "PT1D", "PT1.5M", "PT1S "}) {
    EXPECT_TRUE(is_refused<milliseconds>(text)) << text;
  }
}

TEST(Texts, ADurationIsNotRounded) {
  EXPECT_TRUE(is_refused<std::chrono::seconds>("PT1.5S"));
  EXPECT_TRUE(is_refused<std::chrono::milliseconds>("PT0.0005S"));
  EXPECT_TRUE(is_refused<std::chrono::minutes>("PT90S"));
  EXPECT_TRUE(is_refused<std::chrono::nanoseconds>("P999999D"));
  EXPECT_EQ(read<std::chrono::minutes>("PT120S"), 2min);
}

TEST(Texts, TimesAreRfc3339) {
  const system_time moment = std::chrono::system_clock::from_time_t(1'772'357'400);
  EXPECT_EQ(as_text<system_time>::write(moment), "2026-03-01T09:30:00Z");
  EXPECT_EQ(as_text<system_time>::write(moment + 250ms), "2026-03-01T09:30:00.25Z");
  EXPECT_EQ(as_text<system_time>::write(system_time(-1s)), "1969-12-31T23:59:59Z");
  EXPECT_EQ(read<system_time>("2026-03-01T09:30:00Z"), moment);
  EXPECT_EQ(read<system_time>("2026-03-01T11:30:00.25+02:00"), moment + 250ms);
  EXPECT_EQ(read<system_time>("2026-03-01T04:00:00-05:30"), moment);
  for (const char* text : {"2026-03-01T09:30:00", "2026-02-29T00:00:00Z", "2026-13-01T00:00:00Z",
                           "2026-03-01T24:00:00Z", "2026-03-01", "2026-03-01T09:30:00Zoo", "26-03-01T09:30:00Z"}) {
    EXPECT_TRUE(is_refused<system_time>(text)) << text;
  }
}

TEST(Texts, WholeDaysAreDates) {
  EXPECT_EQ(as_text<date>::write(date(days(0))), "1970-01-01");
  for (int day = -719'162; day < 2'932'897; day += 997) {  // Python's: the years 1 to 9999
    const std::string text = as_text<date>::write(date(days(day)));
    EXPECT_EQ(read<date>(text), date(days(day))) << text;
  }
  EXPECT_EQ(as_text<date>::write(read<date>("2024-02-29")), "2024-02-29");
  EXPECT_TRUE(is_refused<date>("2026-03-01T09:30:00Z"));
}

TEST(Texts, OnlyTheYearsOfPythonsDatesHaveAText) {
  using seconds = std::chrono::time_point<std::chrono::system_clock, std::chrono::seconds>;
  EXPECT_EQ(as_text<seconds>::write(seconds(253'402'300'799s)), "9999-12-31T23:59:59Z");
  EXPECT_EQ(as_text<seconds>::write(seconds(253'402'300'800s)), "");
  EXPECT_EQ(as_text<date>::write(date(days(-719'163))), "");
  EXPECT_TRUE(is_refused<date>("0000-12-31"));
}

TEST(Texts, PathsAreAsTheyAre) {
  using path = std::filesystem::path;
  EXPECT_EQ(as_text<path>::write("a/hare.png"), "a/hare.png");
  EXPECT_EQ(read<path>("a/hare.png"), path("a/hare.png"));
}

}  // namespace
}  // namespace leveret::detail::texts_test
