// How tasks declare limits, and which gate a job gets.
#include "handlers/task_limit.hpp"

#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "codec/scanner.hpp"
#include "cpp/support/handler_call.hpp"
#include "cpp/support/invalid.hpp"
#include "gates/commands.hpp"

namespace leveret::core::task_limit_test {
namespace {

using namespace std::chrono_literals;

TEST(limit_key, equal_values_have_the_same_text) {
  for (const char* const one : {"1", "1.0", "1e0", "10E-1", "0.01e+2", R"("1")", R"("\u0031")"}) {
    EXPECT_EQ(key_text(one, key_type::any), "1") << one;
  }
  EXPECT_EQ(key_text("-0.0", key_type::any), "0");
  EXPECT_EQ(key_text("-1.50e-3", key_type::any), "-0.0015");
  EXPECT_EQ(key_text("1200", key_type::any), "1200");
  EXPECT_EQ(key_text("10e300", key_type::any), "1e301");
  EXPECT_EQ(key_text(R"({ "b": [2.0, "\u00e4"], "\u0061": {} })", key_type::any), R"({"a":{},"b":[2,"ä"]})");
  EXPECT_EQ(key_text(R"("1.50")", key_type::decimal), "1.5");
  EXPECT_EQ(key_text(R"("0123456789ABCDEF0123456789abcdef")", key_type::uuid), "01234567-89ab-cdef-0123-456789abcdef");
}

TEST(limit_key, different_values_have_different_texts) {
  EXPECT_EQ(key_text(R"("007")", key_type::any), "007");
  EXPECT_EQ(key_text(R"("NaN")", key_type::decimal), "NaN");
  EXPECT_NE(key_text("18446744073709551615", key_type::any), key_text("18446744073709551614", key_type::any));
  EXPECT_NE(key_text("[1,2]", key_type::any), key_text("[2,1]", key_type::any));
  std::string start = "\"a";
  for (int i = 0; i < 5'000; ++i) start += "ä";
  const std::string one = key_text(start + "1\"", key_type::any);
  EXPECT_NE(one, key_text(start + "2\"", key_type::any));
  EXPECT_LT(one.size(), 230U);
  EXPECT_TRUE(json::is_utf8(one));
}

enum class plan_kind : std::uint8_t { free, paid };

TEST(task_limit, a_key_is_found_by_position_by_name_and_by_default) {
  registry tasks;
  test::register_into(tasks, [](task_set& set) {
    set.add(
           "t", [](int, std::string_view, plan_kind) {}, arg("n"), arg("customer") = "a\tb",
           arg("plan") = plan_kind::paid)
        .limit(at_most(100).per(1min).name("api"))
        .limit(at_most(2).key("customer"))
        .limit(at_most(3).key("plan"))
        .limit(at_most(4).header("tenant"));
  });
  const std::vector<task_limit>& all = tasks.find("t")->limits;
  ASSERT_EQ(all.size(), 4U);
  for (const char* const line : {R"({"args":[1,"a\tb"]})", R"({"args":[1],"kwargs":{"customer":"a\u0009b"}})",
                                 R"({"args":[1],"kwargs":null})"}) {
    EXPECT_EQ(all[0].gate_of(line, false), "limit t\t0\tcustomer\ta\\tb") << line;
  }
  EXPECT_EQ(all[1].gate_of("{}", false), "limit t\t0\tplan\t1");
  EXPECT_EQ(all[2].gate_of(R"({"headers":{"tenant":7}})", false), "limit t\t0\ttenant\t7");
  EXPECT_EQ(all[3].gate_of("{}", false), "limit api\t60000\t\t");
}

std::string refusal_of(const at_most& limit) {
  return invalid([&] {
    registry tasks;
    test::register_into(tasks, [&](task_set& set) {
      set.add("s", [] {}).limit(at_most(1).name("shared"));
      set.add("t", [](int, const std::vector<int>&) {}, arg("n"), arg("list") = std::vector<int>()).limit(limit);
    });
  });
}

TEST(task_limit, wrong_limits_are_refused_with_the_remedy) {
  EXPECT_EQ(refusal_of(at_most(0)), R"(task "t": a limit must allow 1 to 1,000,000,000 jobs)");
  EXPECT_NE(refusal_of(at_most(1).key("m")).find("name it with leveret::arg"), std::string::npos);
  EXPECT_NE(refusal_of(at_most(1).key("list")).find("has a default that is not"), std::string::npos);
  EXPECT_NE(refusal_of(at_most(1).key("n").header("h")).find("give two limits"), std::string::npos);
  EXPECT_NE(refusal_of(at_most(1).per(24h * 367)).find("366 days"), std::string::npos);
  EXPECT_NE(refusal_of(at_most(1).name("a\n")).find("control characters"), std::string::npos);
  EXPECT_NE(refusal_of(at_most(2).name("shared")).find("give both the same number"), std::string::npos);
  EXPECT_NE(invalid([] { at_most(1).per(0s); }), "");
  EXPECT_NE(invalid([] { at_most(1).key(""); }), "");
}

TEST(task_limit, a_host_that_would_ignore_a_limit_does_not_get_the_task) {
  leveret_host older = host_functions();
  older.size = offsetof(leveret_host, add_limited_task);
  task_set set(&older);
  EXPECT_EQ(invalid([&] { set.add("t", [] {}).limit(at_most(1)); }),
            R"(task "t" has a limit, and this worker is too old to apply limits; upgrade Leveret)");
}

std::string damaged(std::string text, std::mt19937& random) {
  constexpr std::string_view kBytes = "{}[]\":,\\\n\t-+.eE019u\x80\xff";
  for (auto changes = random() % 4; changes > 0 && !text.empty(); --changes) {
    const std::size_t at = random() % text.size();
    text.replace(at, random() % 3, random() % 3, kBytes[random() % kBytes.size()]);
  }
  return text;
}

TEST(task_limit, any_signature_is_refused_or_gives_gates_that_survive_their_header) {
  std::mt19937 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same cases each time
  int gates = 0;
  for (int i = 0; i < 5'000; ++i) {
    const std::string signature = damaged(R"({"limits":[{"most":2,"key":"k","position":0,"default":[1.50,{"a":"\n"}],)"
                                          R"("type":"decimal"},{"most":3,"per_ms":10,"header":"h","name":"n"}]})",
                                          random);
    const std::string line = damaged(R"({"args":["-10.5e+3"],"headers":{"h":{"b":1e9,"a":"\u00e4\t"}}})", random);
    std::vector<task_limit> limits;
    if (!invalid([&] { limits = read_limits("t", signature); }).empty()) continue;
    if (json::check_value(signature, 8) != refusal::none || json::check_value(line, 8) != refusal::none) continue;
    for (const task_limit& limit : limits) {
      const std::string gate = limit.gate_of(line, false);
      EXPECT_EQ(limit_of_gate(gate), limit.gates) << signature << line;
      message m;
      m.headers = {{kHeaderPermit, permits_text({"ticket", "queue", {gate, gate}})}};
      EXPECT_EQ(permits_of(m).value_or(permits{}).gates, std::vector<std::string>(2, gate)) << signature << line;
      m.headers.front().value = damaged(m.headers.front().value, random);
      if (const std::optional<permits> held = permits_of(m)) {
        EXPECT_FALSE(held->ticket.empty() || held->origin.empty() || held->gates.empty());
      }
      ++gates;
    }
  }
  EXPECT_GT(gates, 500);
}

}  // namespace
}  // namespace leveret::core::task_limit_test
