#include "codec/codec.hpp"

#include <gtest/gtest.h>

#include <array>
#include <cmath>
#include <ctime>
#include <functional>
#include <limits>
#include <random>

#include "codec/notices.hpp"
#include "codec/plain.hpp"
#include "codec/scanner.hpp"

namespace leveret::core::codec_test {
namespace {

const leveret_host& host() {
  static const leveret_host functions = [] {
    leveret_host h{};
    set_value_functions(h);
    return h;
  }();
  return functions;
}

/// A verdict as text, to be compared literally.
std::string verdict(std::string_view line) {
  line_codec codec;
  refused_line why;
  return codec.check(line, why) ? "accepted" : to_string(why.code);
}

struct decoded {
  explicit decoded(const std::string& line) : bytes(line) { good = codec.decode(bytes.view(), job, why); }
  line_codec codec;
  body bytes;
  decoded_job job;
  refused_line why;
  bool good = false;
};

std::string job_with(const std::string& fields) { return R"({"task":"t","retry_count":0,)" + fields + "}"; }

TEST(Decode, TheShortLine) {
  const decoded d(R"({"task":"work","args":[7,3],"retry_count":4})");
  ASSERT_TRUE(d.good) << d.why.text;
  EXPECT_FALSE(d.job.foreign);
  EXPECT_EQ(d.job.task, "work");
  EXPECT_EQ(d.job.id, "");
  EXPECT_EQ(d.job.retry_count, 4u);
  EXPECT_FALSE(d.job.max_retries);
  EXPECT_FALSE(d.job.deadline_ms);
  EXPECT_EQ(to_json(d.job.args), "[7,3]");
  EXPECT_EQ(to_json(d.job.kwargs), "{}");
}

// Else a change of what is written would make every line slower, and nobody would know.
TEST(Decode, WhatIsWrittenIsPlain) {
  std::array<std::uint64_t, kMaxPlainBytes> words{};
  std::array<std::uint8_t, 2 * kMaxPlainBytes> strings{};
  for (const char* args : {"[]", "[7,-3]", R"(["a text",true,null])"}) {
    std::string line;
    append_job(line, {"work", args, "", {}, {}});
    ASSERT_EQ(line.back(), '\n');
    const std::size_t size = line.size() - 1;
    line.append(body::kPadding, ' ');
    plain_reader reader;
    plain_job read;
    EXPECT_TRUE(reader.read(std::string_view(line).substr(0, size), words.data(), strings.data(), read)) << line;
    EXPECT_EQ(reader.task(), "work");
  }
}

// Lines that begin as the one before are not read from their beginning.
TEST(Decode, PlainLinesOfSeveralTasksTakeTurns) {
  line_codec codec;
  decoded_job job;
  refused_line why;
  const auto decode = [&](const std::string& line) {
    const body bytes(line);
    return codec.decode(bytes.view(), job, why) ? std::string(job.task) + to_json(job.args) : to_string(why.code);
  };
  const std::string longest(255, 'x');
  for (const std::string& task : {std::string("work"), std::string("work"), std::string("walk"), std::string("w"),
                                  std::string("work2"), longest, std::string("work"), std::string("wor")}) {
    EXPECT_EQ(decode(R"({"task":")" + task + R"(","args":[1],"retry_count":0})"), task + "[1]");
    EXPECT_EQ(decode(R"({"task":")" + task + R"(","args":[2],"retry_count":0})"), task + "[2]");
    EXPECT_EQ(decode(R"({"task":")" + task + R"(","retry_count":2})"), task + "[]");
    EXPECT_EQ(decode(R"({"task":")" + longest + R"(x","args":[3],"retry_count":0})"), "bad_field");
    EXPECT_EQ(decode(R"({"task":")" + task + R"(","args":[4],"retry_count":0})"), task + "[4]");
    EXPECT_EQ(decode(R"({"task": "spaced","args":[5],"retry_count":0})"), "spaced[5]");
  }
}

// Nearly every line is read without simdjson (codec/plain.hpp), and must come to the same: a space in front of it is
// not plain.
TEST(Decode, PlainLinesAreReadAsAllOthersAre) {
  const std::string quoted(600, 'q');
  std::vector<std::string> lines;
  for (const char* task :
       {"work", "", "eight888", "a task of more than eight bytes", "t\"u", "t\\u0041", "t\x7f", "t\x1f", "t\xc3\xa9"}) {
    lines.push_back(std::string(R"({"task":")") + task + R"(","retry_count":0})");
  }
  lines.push_back(R"({"task":")" + std::string(255, 't') + R"(","retry_count":0})");
  lines.push_back(R"({"task":")" + std::string(256, 't') + R"(","retry_count":0})");
  for (const std::string& args : {std::string("[]"),
                                  std::string("[0]"),
                                  std::string("[-0]"),
                                  std::string("[00]"),
                                  std::string("[01]"),
                                  std::string("[-1,2,-3]"),
                                  std::string("[999999999999999999]"),
                                  std::string("[-999999999999999999]"),
                                  std::string("[1000000000000000000]"),
                                  std::string("[9223372036854775807]"),
                                  std::string("[-9223372036854775808]"),
                                  std::string("[18446744073709551615]"),
                                  std::string("[9999999999999999999]"),
                                  std::string("[-9999999999999999999]"),
                                  std::string("[18446744073709551616]"),
                                  std::string("[1.5]"),
                                  std::string("[1e3]"),
                                  std::string("[-]"),
                                  std::string("[1,]"),
                                  std::string("[,1]"),
                                  std::string("[1 ,2]"),
                                  std::string("[true,false,null]"),
                                  std::string("[tru]"),
                                  std::string("[nul,1]"),
                                  std::string("[truefalse]"),
                                  std::string(R"(["","a","1234567","12345678","123456789"])"),
                                  std::string(R"(["\n"])"),
                                  std::string("[\"\n\"]"),
                                  std::string("[[1],{}]"),
                                  std::string("[1"),
                                  std::string("{}"),
                                  std::string("null"),
                                  "[\"" + quoted + "\"]"}) {
    lines.push_back(R"({"task":"work","args":)" + args + R"(,"retry_count":3})");
  }
  for (const char* count :
       {"0", "1000000", "1000001", "-1", "1.0", "\"1\"", "", "0}", "0,\"id\":\"x\"", "0,\"task\":\"u\""}) {
    lines.push_back(std::string(R"({"task":"work","args":[1],"retry_count":)") + count + "}");
  }
  for (const std::string& line : lines) {
    const decoded plain(line);
    const decoded other(" " + line);
    ASSERT_EQ(plain.good, other.good) << line;
    EXPECT_EQ(plain.why.code, other.why.code) << line;
    if (!plain.good) continue;
    EXPECT_EQ(plain.job.task, other.job.task) << line;
    EXPECT_EQ(plain.job.id, other.job.id) << line;
    EXPECT_EQ(plain.job.retry_count, other.job.retry_count) << line;
    EXPECT_EQ(to_json(plain.job.args), to_json(other.job.args)) << line;
    EXPECT_EQ(to_json(plain.job.kwargs), to_json(other.job.kwargs)) << line;
    EXPECT_EQ(host().size_of(plain.job.args), host().size_of(other.job.args)) << line;
  }
}

// Headers are parsed once for lines that have the same, and every line must come to what it comes to alone.
TEST(Decode, LinesWithHeadersAreReadAsTheyAreAlone) {
  const auto told = [](line_codec& codec, const std::string& line) {
    const body bytes(line);
    decoded_job job;
    refused_line why;
    if (!codec.decode(bytes.view(), job, why)) return std::string(to_string(why.code)) + why.text;
    return std::string(job.task) + to_json(job.args) + to_json(job.kwargs) +
           (job.headers ? to_json(*job.headers) : "none") + std::to_string(job.retry_count) + std::string(job.id) +
           std::to_string(job.soft_limit_ms.value_or(0));
  };
  const std::vector<std::string> rests = {
      R"("headers":{"tenant":"north"},"retry_count":0)",
      R"("headers":{"tenant":"south"},"retry_count":0)",
      R"("headers":{"tenant":"north"},"retry_count":1)",
      R"("headers":{},"retry_count":0)",
      R"("headers":{"a":[1,{"b":null}]},"retry_count":0)",
      R"("headers":{"a":1},"id":{"b":2},"retry_count":0)",
      R"("headers":{"a":1},"more":{"b":2},"retry_count":0)",
      R"("headers":{"a":1,"a":2},"retry_count":0)",
      R"("headers":{"a":1},"headers":{"b":2},"retry_count":0)",
      R"("headers":{"a":1},"retry_count":0,"retry_count":0)",
      R"("headers":{"a":1}],"retry_count":0)",
      R"("headers":{"a":"\u0041\""},"retry_count":0)",
      R"("headers":{"a":1},"soft_limit_ms":9,"retry_count":0)",
      R"("headers":null,"retry_count":0)",
      R"("headers":[],"retry_count":0)",
      "\"headers\":{\"a\":1\n},\"retry_count\":0",
      R"("retry_count":0)",
  };
  line_codec codec;
  std::minstd_rand random(7);
  for (int i = 0; i < 4'000; ++i) {
    const std::string& rest = rests[random() % rests.size()];
    const std::string args = random() % 4 == 0 ? R"([1.5,"\n"])" : "[" + std::to_string(random() % 9) + "]";
    const std::string line = (random() % 5 == 0 ? R"({"task":"other","args":)" : R"({"task":"t","args":)") + args + ",";
    for (std::uint32_t again = random() % 4; again < 4; ++again) {
      line_codec fresh;
      ASSERT_EQ(told(codec, line + rest + "}"), told(fresh, line + rest + "}")) << line << rest;
    }
  }
}

TEST(Decode, ArgumentsAreGivenAsTheirGettersGiveThem) {
  for (const char* retries : {"0", "0,\"kwargs\":{\"k\":1}"}) {  // plain, and not
    const decoded d(std::string(R"({"task":"t","args":[-7,18446744073709551615,1.5,true,false,"text",null,[1],{}],)") +
                    "\"retry_count\":" + retries + "}");
    ASSERT_TRUE(d.good);
    std::array<leveret_argument, 8> got{};
    std::size_t keywords = 0;
    ASSERT_EQ(decode_arguments(d.job, got.data(), got.size(), &keywords), 9u);
    EXPECT_EQ(keywords, retries[1] == '\0' ? 0u : 1u);
    for (const leveret_argument& each : got) EXPECT_EQ(each.kind, host().kind(each.value));
    EXPECT_EQ(got[0].as.integer, -7);
    EXPECT_EQ(got[1].as.wide, UINT64_MAX);
    EXPECT_EQ(got[2].as.real, 1.5);
    EXPECT_EQ(got[3].as.truth, 1);
    EXPECT_EQ(got[4].as.truth, 0);
    EXPECT_EQ(std::string_view(got[5].as.string.data, got[5].as.string.size), "text");
    EXPECT_EQ(to_json(got[7].value), "[1]");
  }
  const decoded few(R"({"task":"t","args":["a",2],"retry_count":0})");
  std::array<leveret_argument, 8> got{};
  std::size_t keywords = 0;
  ASSERT_EQ(decode_arguments(few.job, got.data(), got.size(), &keywords), 2u);
  EXPECT_EQ(got[0].kind, LEVERET_STRING);
  EXPECT_EQ(got[1].as.integer, 2);
}

TEST(Decode, ALineIsReadBetweenItsNeighbours) {
  // What follows the line in memory would complete it, or prolong its last token.
  for (const char* behind : {"}", "]}", "\"}", "0", "e", "rue}", "\\", ",", "\n{}", "                    }"}) {
    for (const char* line : {R"({"task":"t","retry_count":0)", R"({"task":"t","retry_count":0,"x":[)", R"({"task":"t)",
                             R"({"task":"t","retry_count":0,"x":t)", "tru", "1", "\"a", "{", "["}) {
      const body whole{std::string(line) + behind};
      line_codec codec;
      decoded_job job;
      refused_line inside;
      const bool good = codec.decode(whole.view().substr(0, std::string_view(line).size()), job, inside);
      EXPECT_FALSE(good) << line << " before " << behind;
      EXPECT_STREQ(to_string(inside.code), verdict(line).c_str()) << line << " before " << behind;
    }
  }
}

TEST(Decode, ACodecIsReusedWithoutTraces) {
  line_codec codec;
  decoded_job job;
  refused_line why;
  const body first{
      R"({"id":"a","task":"x","args":[1],"kwargs":{"k":1},"retry_count":9,"max_retries":3,"deadline_ms":7,"expires_at":1})"};
  const body second{R"({"task":"y","retry_count":0})"};
  const body not_plain{R"({ "task":"y","retry_count":0})"};
  for (const body& next : {second, not_plain}) {
    ASSERT_TRUE(codec.decode(first.view(), job, why));
    EXPECT_EQ(job.max_retries, 3);
    EXPECT_EQ(job.deadline_ms, 7);
    EXPECT_EQ(job.expires_at, 1);
    ASSERT_TRUE(codec.decode(next.view(), job, why));
    EXPECT_EQ(job.id, "");
    EXPECT_EQ(job.retry_count, 0u);
    EXPECT_FALSE(job.max_retries);
    EXPECT_FALSE(job.deadline_ms);
    EXPECT_FALSE(job.expires_at);
    EXPECT_EQ(to_json(job.args), "[]");
    EXPECT_EQ(to_json(job.kwargs), "{}");
  }
  const body foreign{R"({"id":18446744073709551615})"};
  ASSERT_TRUE(codec.decode(foreign.view(), job, why));
  EXPECT_TRUE(job.foreign);
  EXPECT_EQ(job.id, "18446744073709551615");
  EXPECT_EQ(job.task, "");
  ASSERT_TRUE(codec.decode(second.view(), job, why));
  EXPECT_FALSE(job.foreign);
  EXPECT_EQ(job.task, "y");
  EXPECT_EQ(job.id, "");
}

TEST(Decode, ARefusalSaysWhatCouldBeRead) {
  const decoded d(R"({"id":"i","task":"t","retry_count":0,"args":[1,2x]})");
  ASSERT_FALSE(d.good);
  EXPECT_EQ(d.why.code, refusal::not_json);
  EXPECT_EQ(d.why.task, "t");
  EXPECT_EQ(d.why.id, "i");
  EXPECT_EQ(d.why.text, "not valid JSON at byte 48: a comma or ] is missing");
}

TEST(Decode, ARefusalRepeatsNoNameThatIsTooLongOrNoText) {
  const decoded long_names("{\"task\":\"" + std::string(256, 't') + "\",\"id\":\"" + std::string(255, 'i') + "\"}");
  ASSERT_FALSE(long_names.good);
  EXPECT_EQ(long_names.why.task, "");
  EXPECT_EQ(long_names.why.id, std::string(255, 'i'));
  const decoded not_text("\xef\xbb\xbf{\"task\":\"a\xff\",\"id\":7}");
  ASSERT_FALSE(not_text.good);
  EXPECT_EQ(not_text.why.task, "");
  EXPECT_EQ(not_text.why.id, "");
}

TEST(Decode, SeveralFaultsAreReportedInTheContractsOrder) {
  const std::string deep(200, '[');
  EXPECT_EQ(verdict("\xef\xbb\xbf\xff" + deep), "byte_order_mark");
  EXPECT_EQ(verdict(std::string(kMaxLineBytes + 1, '\xff')), "too_long");
  EXPECT_EQ(verdict("\xff" + deep), "not_utf8");
  EXPECT_EQ(verdict("nonsense" + deep), "too_deep");
  EXPECT_EQ(verdict(R"({"a":1,"a":1e400,])"), "not_json");
  EXPECT_EQ(verdict(R"({"a":1,"a":1e400})"), "number_range");
  EXPECT_EQ(verdict(R"([{"a":1,"a":1}])"), "duplicate_key");
  EXPECT_EQ(verdict(R"([1])"), "not_object");
  EXPECT_EQ(verdict(R"({"task":7,"key":1})"), "unsupported_field");
  EXPECT_EQ(verdict(R"({"task":7})"), "bad_field");
}

TEST(Decode, ManyKeysCostNoMoreThanTheirSorting) {
  // 80,000 keys that share a long prefix, in a nested object: quadratic comparing would take minutes.
  std::string line = R"({"task":"t","retry_count":0,"kwargs":{)";
  std::size_t count = 0;
  while (line.size() < kSmallBytes - 64) line += "\"" + std::to_string(100'000 + count++) + "\":0,";
  const std::string unique = line + "\"last\":0}}";
  const std::string twice = line + "\"100000\":0}}";
  const std::clock_t start = std::clock();  // processor time: others may use the machine too
  EXPECT_EQ(verdict(unique), "accepted");
  EXPECT_EQ(verdict(twice), "duplicate_key");
  EXPECT_LT((std::clock() - start) / CLOCKS_PER_SEC, 30);
  EXPECT_GT(count, 80'000u);
}

TEST(Decode, KeysAreComparedUnescaped) {
  EXPECT_EQ(verdict(job_with(R"("a":1,"\u0061":2)")), "duplicate_key");
  EXPECT_EQ(verdict(R"({"t\u0061sk":"t","retry_count":0})"), "accepted");
  EXPECT_EQ(verdict(R"({"task":"t","retry\u005fcount":0,"retry_count":0})"), "duplicate_key");
}

TEST(Values, EveryKindIsReadByItsOwnGetter) {
  const decoded d(job_with(R"("args":[null,true,false,-1,9223372036854775808,1.5,"s\u0000",[1],{"k":2}])"));
  ASSERT_TRUE(d.good) << d.why.text;
  leveret_iterator it;
  host().begin(d.job.args, &it);
  leveret_value v;
  std::vector<leveret_kind> kinds;
  std::vector<leveret_value> values;
  while (host().next(&it, nullptr, &v) != 0) {
    kinds.push_back(host().kind(v));
    values.push_back(v);
  }
  EXPECT_EQ(kinds, (std::vector<leveret_kind>{LEVERET_NULL, LEVERET_BOOLEAN, LEVERET_BOOLEAN, LEVERET_INTEGER,
                                              LEVERET_UNSIGNED, LEVERET_DOUBLE, LEVERET_STRING, LEVERET_ARRAY,
                                              LEVERET_OBJECT}));
  EXPECT_EQ(host().size_of(d.job.args), 9u);
  int flag = 7;
  EXPECT_EQ(host().get_boolean(values[0], &flag), 0);
  EXPECT_EQ(flag, 7);
  EXPECT_EQ(host().get_boolean(values[1], &flag), 1);
  EXPECT_EQ(flag, 1);
  EXPECT_EQ(host().get_boolean(values[2], &flag), 1);
  EXPECT_EQ(flag, 0);
  std::int64_t integer = 7;
  EXPECT_EQ(host().get_integer(values[3], &integer), 1);
  EXPECT_EQ(integer, -1);
  EXPECT_EQ(host().get_integer(values[4], &integer), 0);
  EXPECT_EQ(host().get_integer(values[5], &integer), 0);
  EXPECT_EQ(integer, -1);
  std::uint64_t natural = 7;
  EXPECT_EQ(host().get_unsigned(values[3], &natural), 0);
  EXPECT_EQ(natural, 7u);
  EXPECT_EQ(host().get_unsigned(values[4], &natural), 1);
  EXPECT_EQ(natural, 9223372036854775808u);
  double real = 0;
  EXPECT_EQ(host().get_double(values[3], &real), 1);
  EXPECT_EQ(real, -1.0);
  EXPECT_EQ(host().get_double(values[4], &real), 1);
  EXPECT_EQ(real, 9223372036854775808.0);
  EXPECT_EQ(host().get_double(values[5], &real), 1);
  EXPECT_EQ(real, 1.5);
  EXPECT_EQ(host().get_double(values[6], &real), 0);
  leveret_string text{};
  EXPECT_EQ(host().get_string(values[5], &text), 0);
  EXPECT_EQ(host().get_string(values[6], &text), 1);
  EXPECT_EQ(std::string(text.data, text.size), std::string("s\0", 2));
  host().begin(values[8], &it);
  leveret_string key{};
  ASSERT_EQ(host().next(&it, &key, &v), 1);
  EXPECT_EQ(std::string(key.data, key.size), "k");
  EXPECT_EQ(host().get_integer(v, &integer), 1);
  EXPECT_EQ(integer, 2);
  EXPECT_EQ(host().next(&it, &key, &v), 0);
  EXPECT_EQ(host().next(&it, &key, &v), 0);
  host().begin(values[3], &it);
  EXPECT_EQ(host().next(&it, &key, &v), 0);
  EXPECT_EQ(host().size_of(values[3]), 0u);
}

TEST(Values, AValueOfNothingReadsAsNull) {
  const leveret_value nothing{};
  EXPECT_EQ(host().kind(nothing), LEVERET_NULL);
  EXPECT_EQ(host().size_of(nothing), 0u);
  std::int64_t integer = 0;
  EXPECT_EQ(host().get_integer(nothing, &integer), 0);
  leveret_iterator it;
  host().begin(nothing, &it);
  leveret_value v;
  EXPECT_EQ(host().next(&it, nullptr, &v), 0);
  EXPECT_EQ(to_json(nothing), "null");
}

TEST(Values, TextIsWrittenWithoutWhiteSpace) {
  const decoded d(job_with(
      R"( "args" : [ 1 , -0 , 1e2 , 3.0 , -0.0, 1e22, "a\/\u00e9\n" , { "b" : [ ] , "c" : { } } , true , null ] )"));
  ASSERT_TRUE(d.good) << d.why.text;
  EXPECT_EQ(to_json(d.job.args), "[1,0,100.0,3.0,-0.0,1e+22,\"a/\xc3\xa9\\n\",{\"b\":[],\"c\":{}},true,null]");
}

TEST(SplitLines, TheFinalNewlineIsOptional) {
  using offsets = std::vector<std::uint32_t>;
  EXPECT_EQ(split_lines(""), (offsets{0}));
  EXPECT_EQ(split_lines("a"), (offsets{0, 2}));
  EXPECT_EQ(split_lines("a\n"), (offsets{0, 2}));
  EXPECT_EQ(split_lines("a\nbc"), (offsets{0, 2, 5}));
  EXPECT_EQ(split_lines("a\nbc\n"), (offsets{0, 2, 5}));
  EXPECT_EQ(split_lines("\n"), (offsets{0, 1}));
  EXPECT_EQ(split_lines("a\n\n"), (offsets{0, 2, 3}));
}

TEST(SplitLines, EveryLineFeedIsFoundAndNoOtherByte) {
  constexpr std::size_t kBytes = 150;  // two blocks and a rest, as they are looked through
  for (std::size_t place = 0; place < kBytes; ++place) {
    for (int byte = 0; byte < 256; ++byte) {
      std::string text(kBytes, static_cast<char>(byte));
      text[place] = '\n';
      std::vector<std::uint32_t> expected{0};
      for (std::size_t at = 0; at < text.size(); ++at) {
        if (text[at] == '\n') expected.push_back(static_cast<std::uint32_t>(at + 1));
      }
      if (text.back() != '\n') expected.push_back(kBytes + 1);
      ASSERT_EQ(split_lines(text), expected) << "byte " << byte << " around a line feed at " << place;
    }
  }
}

std::string written(const std::function<void(json_writer&)>& steps) {
  json_writer w;
  steps(w);
  return w.complete() ? w.text() : "incomplete: " + w.text();
}

TEST(Writer, CommasAndColonsComeByThemselves) {
  EXPECT_EQ(written([](json_writer& w) {
              w.begin_object();
              EXPECT_TRUE(w.key("a\"b"));
              w.begin_array();
              w.null();
              w.boolean(true);
              w.integer(std::numeric_limits<std::int64_t>::min());
              w.uinteger(std::numeric_limits<std::uint64_t>::max());
              EXPECT_TRUE(w.real(0.1));
              EXPECT_TRUE(w.string("\x01\x7f\xc3\xa9\t"));
              w.begin_object();
              w.end_object();
              EXPECT_TRUE(w.raw("[1, \"a b\" ,2]"));
              w.end_array();
              EXPECT_TRUE(w.key("c"));
              w.raw_trusted("{}");
              w.end_object();
            }),
            "{\"a\\\"b\":[null,true,-9223372036854775808,18446744073709551615,0.1,\"\\u0001\x7f\xc3\xa9\\t\",{},[1,\"a "
            "b\",2]],"
            "\"c\":{}}");
}

TEST(Writer, WhatIsNotJsonIsNotWritten) {
  json_writer w;
  w.begin_array();
  EXPECT_FALSE(w.real(std::nan("")));
  EXPECT_FALSE(w.real(std::numeric_limits<double>::infinity()));
  EXPECT_FALSE(w.string("\xff"));
  for (const char* text :
       {"", " ", "1 2", "{\"a\":1,\"a\":2}", "NaN", "1e400", "[1,]", "\"\\ud800\"", "\"\xff\"", "\n"}) {
    EXPECT_FALSE(w.raw(text)) << text;
  }
  w.string_lossy("a\xff\xe2\x82z");
  w.end_array();
  EXPECT_TRUE(w.complete());
  EXPECT_EQ(w.text(), "[\"a\xef\xbf\xbd\xef\xbf\xbd\xef\xbf\xbdz\"]");
}

TEST(Writer, RawTextOfManyLinesBecomesOne) {
  EXPECT_EQ(written([](json_writer& w) { EXPECT_TRUE(w.raw("{\r\n \"a\\\"\\n \" : [ 1 ,\n2 ]\n}")); }),
            R"({"a\"\n ":[1,2]})");
}

TEST(Writer, ASecondTopLevelValueIsIgnored) {
  EXPECT_EQ(written([](json_writer& w) {
              w.integer(1);
              w.integer(2);
              w.begin_object();
              EXPECT_TRUE(w.key("a"));
              w.begin_array();
              w.integer(3);
              w.end_array();
              w.end_object();
              w.null();
            }),
            "1");
}

TEST(Writer, MisuseIsNeverComplete) {
  EXPECT_EQ(written([](json_writer&) {}), "incomplete: ");
  EXPECT_EQ(written([](json_writer& w) { w.begin_array(); }), "incomplete: [");
  const std::function<void(json_writer&)> misuses[] = {
      [](json_writer& w) {
        w.begin_array();
        w.end_object();
        w.end_array();
      },
      [](json_writer& w) {
        w.begin_object();
        w.integer(1);
        w.end_object();
      },
      [](json_writer& w) {
        w.begin_object();
        EXPECT_TRUE(w.key("a"));
        w.end_object();
      },
      [](json_writer& w) {
        w.begin_object();
        EXPECT_TRUE(w.key("a"));
        EXPECT_TRUE(w.key("b"));
        w.null();
        w.end_object();
      },
      [](json_writer& w) {
        w.begin_array();
        EXPECT_TRUE(w.key("a"));
        w.end_array();
      },
      [](json_writer& w) {
        w.null();
        w.end_array();
      },
      [](json_writer& w) {
        for (std::size_t i = 0; i < kMaxDepth; ++i) w.begin_array();
        for (std::size_t i = 0; i < kMaxDepth; ++i) w.end_array();
      },
  };
  for (const auto& misuse : misuses) EXPECT_EQ(written(misuse).substr(0, 10), "incomplete");
}

TEST(Writer, AResultLineStaysWithinTheDepthOfTheContract) {
  json_writer w;
  for (std::size_t i = 0; i < kMaxDepth - 2; ++i) w.begin_array();
  EXPECT_FALSE(w.raw("[[]]"));
  EXPECT_TRUE(w.raw("[]"));
  for (std::size_t i = 0; i < kMaxDepth - 2; ++i) w.end_array();
  ASSERT_TRUE(w.complete());
  std::string chunk;
  append_result(chunk, 1, w.text());
  EXPECT_EQ(verdict(chunk.substr(0, chunk.size() - 1)), "accepted");  // as a foreign object
}

TEST(Writer, DoublesReadBackAsTheSameDouble) {
  std::mt19937_64 random(20240607);
  for (int i = 0; i < 20'000; ++i) {
    const std::uint64_t bits = random();
    double value;
    std::memcpy(&value, &bits, sizeof value);
    json_writer w;
    w.begin_array();
    if (!w.real(value)) continue;
    w.end_array();
    const decoded d(job_with("\"args\":" + w.text()));
    ASSERT_TRUE(d.good) << w.text();
    leveret_iterator it;
    leveret_value v;
    host().begin(d.job.args, &it);
    ASSERT_EQ(host().next(&it, nullptr, &v), 1);
    ASSERT_EQ(host().kind(v), LEVERET_DOUBLE) << w.text();
    double back = 0;
    ASSERT_EQ(host().get_double(v, &back), 1);
    // NOLINTNEXTLINE(bugprone-suspicious-memory-comparison): the bits must be the same
    ASSERT_EQ(std::memcmp(&back, &value, sizeof value), 0) << w.text();
  }
}

TEST(Rewrite, OwnedFieldsChangeAndTheRestStaysByteForByte) {
  EXPECT_EQ(rewrite_line(R"( { "task" : "w" , "args":[ 1.0 , "\u00e9"] ,"retry_count":0, "x\u0079": {"a" : 1e2} } )",
                         "m/1", 1, nullptr),
            R"({"id":"m/1","task":"w","args":[ 1.0 , "\u00e9"],"retry_count":1,"x\u0079":{"a" : 1e2}})");
  EXPECT_EQ(rewrite_line("{\"id\":\"old\",\"task\":\"w\",\"retry_count\":3}\r", "m/2", 0, nullptr),
            R"({"id":"m/2","task":"w","retry_count":0})");
  EXPECT_EQ(rewrite_line(R"({"task":"w","retry_count":3,"id":null})", "m/2", 4, nullptr),
            R"({"id":"m/2","task":"w","retry_count":4})");
  EXPECT_EQ(rewrite_line(R"({"task":"w","retry\u005fcount":3})", "m/2", 4, nullptr),
            R"({"id":"m/2","task":"w","retry\u005fcount":4})");
}

// A foreign object is its handler's argument: an `errors` array in it broke a handler that takes a map of integers.
TEST(Rewrite, OfAForeignObjectOnlyTheRetryCountChanges) {
  const failed_attempt attempt{0, "w", "e"};
  EXPECT_EQ(rewrite_line(R"({"id":1,"value":7,"retry_count":0})", "m/1", 1, &attempt),
            R"({"id":1,"value":7,"retry_count":1})");
  EXPECT_EQ(rewrite_line(R"({"value":7})", "m/1", 1, nullptr), R"({"value":7,"retry_count":1})");
  EXPECT_EQ(rewrite_line("{}", "m/1", 1, &attempt), R"({"retry_count":1})");
}

TEST(Rewrite, AForeignObjectKeepsItsIdInAJobOfTheDefaultTask) {
  const std::string job = rewrite_line("{}", "m/1", 1, nullptr, "w");
  EXPECT_EQ(job, R"({"id":"m/1","task":"w","args":[{"retry_count":1}],"foreign_object":true,"retry_count":1})");
  const auto replayed = replay_record(dead_record("m/1", "w", "q", kReasonException, "e", nullptr, job));
  EXPECT_EQ(replayed.value_or(replayed_job()).line,
            R"({"id":"m/1","task":"w","args":[{"retry_count":0}],"foreign_object":true,"retry_count":0})");
  EXPECT_EQ(rewrite_line("{}", std::string(256, 'm'), 1, nullptr, "w"), R"({"retry_count":1})");
  const auto nested = [](std::size_t n) { return R"({"a":)" + std::string(n, '[') + std::string(n, ']') + "}"; };
  EXPECT_EQ(verdict(rewrite_line(nested(125), "m/1", 1, nullptr, "w")), "accepted");
  EXPECT_EQ(verdict(rewrite_line(nested(126), "m/1", 1, nullptr, "w")), "accepted");
}

TEST(Rewrite, AFailedAttemptIsAppended) {
  const failed_attempt attempt{1'709'210'096'789, "host-1", "boom \xff"};
  EXPECT_EQ(
      rewrite_line(R"({"task":"w","retry_count":0})", "m/1", 1, &attempt),
      "{\"id\":\"m/"
      "1\",\"task\":\"w\",\"retry_count\":1,\"errors\":[{\"time\":\"2024-02-29T12:34:56.789Z\",\"worker\":\"host-1\","
      "\"error\":\"boom \xef\xbf\xbd\"}]}");
}

TEST(Rewrite, TheNewestSixteenErrorsAreKept) {
  std::string line = R"({"task":"w","retry_count":0})";
  for (int i = 0; i < 40; ++i) {
    const failed_attempt attempt{std::int64_t{1000} * i, "w", "error " + std::to_string(i)};
    line = rewrite_line(line, "m/1", static_cast<std::uint32_t>(i + 1), &attempt);
    ASSERT_EQ(verdict(line), "accepted") << line;
  }
  EXPECT_EQ(line.find("error 23"), std::string::npos);
  EXPECT_NE(line.find("error 24"), std::string::npos);
  EXPECT_NE(line.find("error 39"), std::string::npos);
  EXPECT_NE(line.find("\"retry_count\":40"), std::string::npos);
}

TEST(Rewrite, ALongErrorIsCutBetweenCharacters) {
  std::string error = "x";
  for (int i = 0; i < 600; ++i) error += "\xc3\xa9";
  const failed_attempt attempt{0, "w", error};
  const std::string line = rewrite_line(R"({"task":"w","retry_count":0})", "m/1", 1, &attempt);
  EXPECT_NE(line.find("\"error\":\"" + error.substr(0, 1023) + "\""), std::string::npos);
}

TEST(Rewrite, ErrorsGiveWayBeforeASmallJobGetsLarge) {
  const std::string head = R"({"task":"w","retry_count":0,"args":[")";
  const std::string line = head + std::string(kSmallBytes - head.size() - 2200, 'x') + "\"]}";
  ASSERT_EQ(verdict(line), "accepted");
  std::string now = line;
  for (std::uint32_t i = 1; i < 6; ++i) {
    const failed_attempt attempt{0, "w", std::string(5000, static_cast<char>('a' + i))};
    now = rewrite_line(now, "m/1", i, &attempt);
    ASSERT_EQ(verdict(now), "accepted") << i;
  }
  EXPECT_NE(now.find("fff"), std::string::npos);
  EXPECT_EQ(now.find("bbb"), std::string::npos);
}

TEST(DeadRecord, HoldsTheAttemptsAndTheLine) {
  const failed_attempt last{-1, "w", "second"};
  EXPECT_EQ(
      dead_record(
          "m/1", "t", "q", kReasonException, "second", &last,
          R"({"task":"t","retry_count":1,"errors":[{"time":"2024-01-01T00:00:00.000Z","worker":"v","error":"first"}]})"),
      R"({"id":"m/1","task":"t","queue":"q","reason":"exception","error":"second","attempts":[)"
      R"({"time":"2024-01-01T00:00:00.000Z","worker":"v","error":"first"},)"
      R"({"time":"1969-12-31T23:59:59.999Z","worker":"w","error":"second"}],)"
      R"("body":"{\"task\":\"t\",\"retry_count\":1,\"errors\":[{\"time\":\"2024-01-01T00:00:00.000Z\",\"worker\":\"v\",\"error\":\"first\"}]}"})");
}

TEST(DeadRecord, AnyBytesAreKept) {
  EXPECT_EQ(
      dead_record("m/1", "", "q", kReasonMalformed, "not_json", nullptr, R"({"errors":[1,)"),
      R"({"id":"m/1","task":"","queue":"q","reason":"malformed","error":"not_json","attempts":[],"body":"{\"errors\":[1,"})");
  EXPECT_EQ(
      dead_record("m/1", "", "q", kReasonMalformed, "not_utf8", nullptr, "\xff\xfe!a"),
      R"({"id":"m/1","task":"","queue":"q","reason":"malformed","error":"not_utf8","attempts":[],"body_base64":"//4hYQ=="})");
  EXPECT_EQ(dead_record("", "", "", "", "", nullptr, "\xff"),
            R"({"id":"","task":"","queue":"","reason":"","error":"","attempts":[],"body_base64":"/w=="})");
}

TEST(DeadRecord, OfALineThatNoWorkerWouldRunKeepsItsBeginAndSaysSo) {
  for (const std::string& unit : {std::string("\\\""), std::string("\xc3\xa9\"\""), std::string("\xff\xff")}) {
    std::string line = "x";
    while (line.size() < kSmallBytes) line += unit;
    line.append(kMaxLineBytes, 'x');
    const std::string record = dead_record("m/1", "", "q", kReasonTooLong, "too long", nullptr, line);
    EXPECT_LT(record.size(), 1U << 20);
    EXPECT_NE(record.find(R"("error":"too long; its first 64 KiB of )" + std::to_string(line.size())),
              std::string::npos);
    EXPECT_EQ(json::check_value(record, kMaxDepth), refusal::none);
  }
  const std::string longest = std::string(2 * kSmallBytes, '\x01');
  EXPECT_GT(dead_record("m/1", "", "q", kReasonMalformed, "e", nullptr, longest).size(), 12 * kSmallBytes);
}

TEST(DeadRecord, IsReplayedAsItsLineWithItsIdAndRetriesFromZero) {
  const std::string line = R"({"task":"t","args":["\"é"],"extra":1,"retry_count":3,"errors":[]})";
  const auto job = replay_record(dead_record("m/1", "t", "q", kReasonException, "e", nullptr, line));
  ASSERT_TRUE(job);
  EXPECT_EQ(job->id, "m/1");
  EXPECT_EQ(job->line, R"({"id":"m/1","task":"t","args":["\"é"],"extra":1,"retry_count":0,"errors":[]})");
}

TEST(WithArguments, KeepsAllElseByteForByte) {
  const std::string line =
      R"({"id":"m/1","task":"t","args":[1],"headers":{"a" : [1.0]},"value_types":{},"x":1e2,"retry_count":3})";
  EXPECT_EQ(with_arguments(line, {"[2]", R"({"b":3})", {}}),
            R"({"id":"m/1","task":"t","headers":{"a" : [1.0]},"x":1e2,"retry_count":3,"args":[2],"kwargs":{"b":3}})");
  EXPECT_EQ(with_arguments(R"({"task":"t","kwargs":{},"retry_count":0})", {}), R"({"task":"t","retry_count":0})");
}

std::string notice(const ended_job& job) {
  notice_writer notices;
  EXPECT_TRUE(notices.add(job));
  return notices.take();
}

TEST(EndedNotice, HasTheLargestJobWithTheLargestResultAlsoWhenItIsRetried) {
  const std::string large = '"' + std::string(kMaxLineBytes - 50, 'x') + '"';
  const std::string line = R"({"task":"t","args":[)" + large + R"(],"retry_count":0})";
  ended_job job;
  job.id = "m/1";
  job.state = "succeeded";
  job.result = large;
  job.line = line;
  const std::string told = notice(job);
  EXPECT_TRUE(told == R"({"task":"leveret.ended","args":[{"message":"m","jobs":[{"line":1,"result":)" + large +
                          R"(,"job":)" + line + R"(}]}],"retry_count":0})");
  EXPECT_EQ(verdict(told), "accepted");
  const failed_attempt attempt{0, "w", "e"};
  EXPECT_EQ(verdict(rewrite_line(told, "n/1", 1, &attempt)), "accepted");
  EXPECT_EQ(verdict(told + std::string(kMaxNoticeBytes, ' ')), "too_long");
}

TEST(EndedNotice, HasAJobThatIsTooDeepAsAString) {
  const std::string deep = R"({"task":"t","args":[)" + std::string(125, '[') + std::string(125, ']') +
                           R"(],"headers":{"tenant":"north"},"retry_count":0})";
  ended_job job;
  job.id = "m/1";
  job.state = "succeeded";
  job.line = deep;
  std::string whole;
  json::append_string(whole, R"({"line":1,"job":)" + deep + "}");
  EXPECT_EQ(notice(job), R"({"task":"leveret.ended","args":[{"message":"m","jobs":[{"line":1,"cut":true,"job":)"
                         R"({"headers":{"tenant":"north"}},"whole":)" +
                             whole + R"(}]}],"retry_count":0})");
}

TEST(Values, AnArrayMayHaveMoreElementsThanTheParserCounts) {
  constexpr std::size_t kElements = (1U << 24U) + 1;
  std::string zeros = "0,";
  while (zeros.size() < 2 * (kElements - 1)) zeros += zeros;
  const body line(R"({"task":"t","retry_count":0,"args":[)" + zeros + "0]}");
  line_codec codec;
  decoded_job job;
  refused_line why;
  ASSERT_TRUE(codec.decode(line.view(), job, why));
  std::size_t keywords = 0;
  EXPECT_EQ(read_arguments(job, nullptr, 0, &keywords), kElements);
}

/// The first row of a packed array as JSON. "object" if it is not read as an array.
std::string first_row(const std::string& dtype, const std::string& shape, const std::string& base64) {
  const body line(R"({"task":"t","retry_count":0,"args":[{"leveret.array":")" + dtype + R"(","shape":)" + shape +
                  R"(,"base64":")" + base64 + "\"}]}");
  line_codec codec;
  decoded_job job;
  refused_line why;
  leveret_value value{};
  std::size_t keywords = 0;
  if (!codec.decode(line.view(), job, why) || read_arguments(job, &value, 1, &keywords) != 1) return why.text;
  leveret_host functions{};
  set_value_functions(functions);
  if (functions.kind(value) != LEVERET_ARRAY) return "object";
  leveret_iterator at;
  functions.begin(value, &at);
  return functions.next(&at, nullptr, &value) != 0 ? to_json(value) : "none";
}

TEST(Values, APackedArrayIsReadOnlyIfItsShapeFitsItsBytes) {
  EXPECT_EQ(first_row("<i2", "[2,2]", "AQD+/wMABAA="), "[1,-2]");
  EXPECT_EQ(first_row("|u1", "[1,2,4]", "AQD+/wMABAA="), "[[1,0,254,255],[3,0,4,0]]");
  EXPECT_EQ(first_row("<i2", "[2,2]", "AQD+?wMABAA="), "[1,null]");
  for (const char* const shape : {"[]", "[5]", "[2,0]", "[-2,-2]", "[2.0,2]", "[[4]]", "[4,4611686018427387905]"}) {
    EXPECT_EQ(first_row("<i2", shape, "AQD+/wMABAA="), "object") << shape;
  }
  for (const char* const dtype : {"", ">i2", "<f2", "|b2", "<i22"}) {
    EXPECT_EQ(first_row(dtype, "[4]", "AQD+/wMABAA="), "object") << dtype;
  }
}

TEST(Rewrite, TheLargestJobKeepsItsIdAndItsCrashes) {
  const std::string head = R"({"task":"w","retry_count":0,"args":[")";
  for (const std::size_t spare : {0U, 70U}) {
    std::string line = head + std::string(kMaxLineBytes - head.size() - 3 - spare, 'x') + "\"]}";
    const std::string error = std::string(kCrashError) + "signal 11";
    const failed_attempt crash{0, "w", error};
    for (std::uint32_t i = 1; i < 4; ++i)
      line = rewrite_line(line, "01936c7a-0000-7000-8000-000000000000/1", i, &crash);
    EXPECT_EQ(verdict(line), "accepted");
    EXPECT_EQ(count_crashes(line), 3);
    EXPECT_TRUE(replay_record(dead_record("m/1", "w", "q", kReasonCrashed, "e", nullptr, line)));
    EXPECT_EQ(verdict(line + std::string(kMaxRewrittenBytes - line.size() + 1, ' ')), "too_long");
  }
}

TEST(EndedNotice, TellsOfSeveralJobsOfOneMessageTaskQueueAndTime) {
  notice_writer notices;
  ended_job job;
  job.id = "m/1";
  job.task = "t";
  job.state = "succeeded";
  EXPECT_TRUE(notices.add(job));
  job.id = "m";
  job.number = 7;
  job.state = "dead";
  job.reason = kReasonRejected;
  job.attempts = 2;
  EXPECT_TRUE(notices.add(job));
  job.task = "other";
  EXPECT_FALSE(notices.add(job));
  EXPECT_EQ(notices.take(), R"({"task":"leveret.ended","args":[{"message":"m","task":"t","jobs":[{"line":1},)"
                            R"({"line":7,"state":"dead","reason":"rejected","attempts":2}]}],"retry_count":0})");
  std::uint32_t together = 0;
  while (notices.add(job)) ++together;
  EXPECT_EQ(together, 128U);
}

TEST(EndedNotice, HasListsForJobsThatSucceededAtOnce) {
  notice_writer notices;
  ended_job job;
  job.id = "m";
  job.task = "t";
  job.state = "succeeded";
  job.started = 5;
  const auto add = [&](std::uint32_t number, std::string_view result, std::string_view line) {
    job.number = number;
    job.result = result;
    job.line = line;
    EXPECT_TRUE(notices.add(job));
  };
  add(1, "[1]", R"({"task":"t","args":[1],"headers":{"a":1},"retry_count":0})");
  add(3, "null", R"({"task":"t","retry_count":0})");
  job.value_type = R"("date")";
  add(4, R"("2026-01-02")", R"({"task":"t","retry_count":0})");
  job.value_type = {};
  add(5, "5", R"({"task":"t","x":{"retry_count":0},"retry_count":0})");
  job.started = 6;
  add(6, "6", R"({"task":"t","args":[",\"retry_count\":0}"],"retry_count":0})");
  add(7, "7", R"({"task":"t","retry_count":1})");
  const std::string deep = R"({"task":"t","args":)" + std::string(122, '[') + std::string(122, ']');
  add(8, "8", deep + R"(,"retry_count":0})");
  const std::string line = notices.take();
  const std::string entries[] = {
      R"({"lines":[1,3],"started":5,"results":[[1],null],"jobs":[{"args":[1],"headers":{"a":1}},{}]})",
      R"({"line":4,"started":5,"value_type":"date","result":"2026-01-02","job":{"task":"t","retry_count":0}})",
      R"({"lines":[5],"started":5,"results":[5],"jobs":[{"x":{"retry_count":0}}]})",
      R"({"lines":[6],"started":6,"results":[6],"jobs":[{"args":[",\"retry_count\":0}"]}]})",
      R"({"line":7,"started":6,"result":7,"job":{"task":"t","retry_count":1}})",
      R"({"line":8,"started":6,"result":8,"job":)" + deep + R"(,"retry_count":0}})"};
  std::string expected = R"({"task":"leveret.ended","args":[{"message":"m","task":"t","jobs":[)";
  for (const std::string& entry : entries) expected += entry + ",";
  expected.back() = ']';
  EXPECT_EQ(line, expected + R"(}],"retry_count":0})");
  EXPECT_EQ(verdict(line), "accepted");

  const std::vector<std::string> singles = single_notices(line);
  ASSERT_EQ(singles.size(), 7U);
  EXPECT_EQ(singles[1], R"({"task":"leveret.ended","args":[{"message":"m","task":"t","jobs":[{"started":5,"lines":[3],)"
                        R"("results":[null],"jobs":[{}]}]}],"retry_count":0})");
  EXPECT_TRUE(single_notices(singles[1]).empty());
}

TEST(EndedNotice, HasOnlyTheArrayOfAJobWithNothingButPositionalArguments) {
  const auto sent = [](const std::string& members) {
    const std::string line = R"({"task":"t",)" + members + R"(,"retry_count":0})";
    ended_job job;
    job.id = "m/1";
    job.task = "t";
    job.state = "succeeded";
    job.result = "1";
    job.line = line;
    const std::string text = notice(job);
    EXPECT_EQ(verdict(text), "accepted") << text;
    const std::size_t begin = text.rfind(R"("jobs":[)") + 8;
    return text.substr(begin, text.rfind("]}]}],") - begin);
  };
  EXPECT_EQ(sent(R"("args":[1,"a",[2]])"), R"([1,"a",[2]])");
  EXPECT_EQ(sent(R"("args":[])"), "[]");
  for (const std::string members : {R"("args":[1] , "x" : [2])", R"("args":null)", R"("kwargs":{})"}) {
    EXPECT_EQ(sent(members), "{" + members + "}");
  }
}

TEST(EndedNotice, IsValidForALineWithSpaceBehindItsTask) {
  ended_job job;
  job.id = "m/1";
  job.task = "t";
  job.state = "succeeded";
  job.result = "1";
  job.line = R"({"task":"t" ,"args":[1],"retry_count":0})";
  EXPECT_EQ(verdict(notice(job)), "accepted");
}

TEST(EndedNotice, OfSeveralJobsGoesOnAsOneForEach) {
  const std::string line =
      R"({"id":"n/3","task":"leveret.ended","args":[{"message":"m","jobs":[{"line":1},{"line":2}],)"
      R"("task":"t"}],"retry_count":1,"errors":[{"error":"e"}]})";
  const std::vector<std::string> singles = single_notices(line);
  ASSERT_EQ(singles.size(), 2U);
  EXPECT_EQ(singles[1], R"({"task":"leveret.ended","args":[{"message":"m","task":"t","jobs":[{"line":2}]}],)"
                        R"("retry_count":1,"errors":[{"error":"e"}]})");
  EXPECT_TRUE(single_notices(singles[1]).empty());
  EXPECT_TRUE(single_notices(R"({"task":"t","args":[{"jobs":[1,2]}],"retry_count":0})").empty());
  EXPECT_TRUE(single_notices(R"({"task":"leveret.ended","args":[{"jobs":7}],"retry_count":0})").empty());
}

TEST(EndedNotice, ThatIsTooLongLosesResultsThenArgumentsThenHeaders) {
  const std::string big = '"' + std::string(1000, 'x') + '"';
  const auto within = [](const std::string& entries) {
    std::string all;
    const std::string line = R"({"task":"leveret.ended","args":[{"jobs":[)" + entries + R"(]}],"retry_count":0})";
    for (const std::string& one : notices_within(line, 400)) {
      EXPECT_EQ(verdict(one), "accepted") << one;
      EXPECT_LE(one.size(), 400U) << one;
      const std::size_t begin = one.find(R"("jobs":[)") + 8;
      all += one.substr(begin, one.rfind("]}],") - begin);
    }
    return all;
  };
  EXPECT_EQ(within(R"({"lines":[1,2],"results":[7,)" + big + R"(],"jobs":[[1],[2]]})"),
            R"({"lines":[1],"results":[7],"jobs":[[1]]}{"cut":true,"line":2,"job":{"args":[2]}})");
  EXPECT_EQ(within(R"({"lines":[1],"results":[7],"jobs":[[)" + big + "]]}"), R"({"cut":true,"line":1,"job":{}})");
  EXPECT_EQ(within(R"({"line":3,"value_type":"date","result":7,"job":{"args":[)" + big + R"(],"headers":{"a":1}}})"),
            R"({"cut":true,"line":3,"job":{"headers":{"a":1}}})");
  EXPECT_EQ(within(R"({"line":4,"state":"dead","error":)" + big + R"(,"job":{"headers":{"a":)" + big + "}}}"),
            R"({"cut":true,"line":4,"state":"dead","error":")" + std::string(50, 'x') + R"("})");
  EXPECT_TRUE(notices_within(R"({"task":"t","args":[{"jobs":[{"line":1}]}],"retry_count":0})", 10).empty());
}

TEST(DeadRecord, OfNoJobIsNotReplayed) {
  for (const char* line : {"", "{", "\xff", R"({"task":1,"retry_count":0})"}) {
    EXPECT_FALSE(replay_record(dead_record("m/1", "t", "q", kReasonMalformed, "e", nullptr, line))) << line;
  }
  EXPECT_FALSE(replay_record("{}"));
  EXPECT_FALSE(replay_record("nonsense"));
}

TEST(Results, AreOneLineEach) {
  std::string chunk;
  append_result(chunk, 7, "[1]");
  append_result(chunk, 8, "");
  append_dead_result(chunk, 9, kReasonRejected, "no\n", 1);
  append_cancelled_result(chunk, 10);
  append_result(chunk, 11, R"({,"value_type":"date","result":"2026-01-02"})");
  EXPECT_EQ(chunk,
            "{\"line\":7,\"result\":[1]}\n{\"line\":8,\"result\":null}\n"
            "{\"line\":9,\"state\":\"dead\",\"reason\":\"rejected\",\"error\":\"no\\n\",\"attempts\":1}\n"
            "{\"line\":10,\"state\":\"cancelled\"}\n"
            "{\"line\":11,\"value_type\":\"date\",\"result\":\"2026-01-02\"}\n");
}

TEST(Jobs, AreWrittenAsTheContractSays) {
  std::string out;
  append_job(out, {"work", "[7,3]", "", {}, {}});
  append_job(out, {"r\"", "", R"({"k":1})", 0, 250});
  EXPECT_EQ(out,
            "{\"task\":\"work\",\"args\":[7,3],\"retry_count\":0}\n"
            "{\"task\":\"r\\\"\",\"kwargs\":{\"k\":1},\"retry_count\":0,\"max_retries\":0,\"deadline_ms\":250}\n");
  for (std::size_t i = 0; i + 1 < split_lines(out).size(); ++i) {
    const auto offsets = split_lines(out);
    EXPECT_EQ(verdict(std::string_view(out).substr(offsets[i], offsets[i + 1] - 1 - offsets[i])), "accepted");
  }
}

}  // namespace
}  // namespace leveret::core::codec_test
