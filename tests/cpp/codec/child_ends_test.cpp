// How results of children become entries.
#include "codec/child_ends.hpp"

#include <gtest/gtest.h>

#include <iterator>
#include <map>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "message/ids.hpp"
#include "pools/result_collector.hpp"

namespace leveret::core::child_ends_test {
namespace {

/// By job: its result line with a line feed, and whether it has failed.
using ends = std::map<std::string, std::pair<std::string, bool>>;

ends ends_in(const std::vector<result_chunk>& chunks) {
  ends found;
  for (const result_chunk& chunk : chunks) {
    for (const gate_entry& e : ends_of_children(chunk)) {
      EXPECT_EQ(e.gate, ends_gate("g"));
      EXPECT_TRUE(found.try_emplace(e.key, e.value + "\n", e.failed).second) << e.key;
    }
  }
  return found;
}

TEST(child_ends, another_address_and_the_note_of_a_replay_give_no_entries) {
  EXPECT_EQ(ends_in({{"m", "reply-1", 1, 1, "{\"line\":1,\"result\":1}\n"}}), ends{});
  result_chunk note{"m", reply_of_group("g"), 1, 1, {}};
  append_replayed_result(note.data, 1, "again");
  EXPECT_EQ(ends_in({note}), ends{});
}

TEST(child_ends, a_run_of_cancelled_jobs_gives_each_a_failed_end) {
  const ends expected{{"m/2", {"{\"line\":2,\"state\":\"cancelled\"}\n", true}},
                      {"m/3", {"{\"line\":3,\"state\":\"cancelled\"}\n", true}}};
  EXPECT_EQ(ends_in({{"m", reply_of_group("g"), 2, 3, R"({"line":2,"count":2,"state":"cancelled"})"}}), expected);
}

TEST(child_ends, each_job_gets_its_own_end_however_a_worker_has_joined_the_results) {
  const std::string reply = reply_of_group("g");
  const std::string values[] = {"",
                                "null",
                                "7",
                                R"("],\"state\":\n")",
                                R"([1,[2],{"state":"dead"}])",
                                "{}",
                                R"({,"value_type":"date","result":"2026-01-02"})",
                                '"' + std::string(3000, 'x') + '"'};
  for (unsigned seed = 0; seed < 30; ++seed) {
    std::mt19937 random(seed);
    std::vector<result_collector> all;
    all.emplace_back("own", reply);
    all.emplace_back("own", reply);
    ends expected;
    // Some seeds change little from line to line, which gives long runs.
    const auto changes = [&] { return random() % (2 + seed * seed) == 0; };
    std::size_t value = 0;
    std::size_t thread = 0;
    for (std::uint32_t line = 1; line <= 600; ++line) {
      if (changes()) value = random() % std::size(values);
      if (changes()) thread = 1 - thread;
      const char* const id = changes() ? "other" : "own";
      auto& [text, failed] = expected[make_job_id(id, line)];
      failed = changes();
      if (!failed) {
        all[thread].add(id, line, values[value]);
        append_result(text, line, values[value]);
      } else if (line % 3 == 0) {
        all[thread].add_dead(id, line, "failed", "two\nlines", 2);
        append_dead_result(text, line, "failed", "two\nlines", 2);
      } else if (line % 3 == 1) {
        all[thread].add_expired(id, line);
        append_expired_result(text, line);
      } else {
        all[thread].add_cancelled(id, line);
        append_cancelled_result(text, line);
      }
    }
    ASSERT_EQ(ends_in(result_collector::write(all)), expected) << "seed " << seed;
  }
}

}  // namespace
}  // namespace leveret::core::child_ends_test
