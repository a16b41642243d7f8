// The names of gates, and the texts that are stored in them and in headers.
#include <gtest/gtest.h>

#include <chrono>
#include <string>
#include <tuple>
#include <vector>

#include "gates/commands.hpp"
#include "gates/stored_form.hpp"

namespace leveret::core::gates_test {
namespace {

TEST(gates, the_name_of_a_steps_gate_tells_jobs_with_one_id_apart) {
  EXPECT_EQ(steps_gate("split-17/1", 1'700'000'000'000), "job split-17/1 1700000000000");
  EXPECT_EQ(first_since_of_gate(steps_gate("split-17/1", 5)), 5);
  EXPECT_EQ(first_since_of_gate(steps_gate("17", 0)), 0);
  for (const char* other : {"", "job ", "job a", "job a 1x", "job a ", "told a 1", "job a 99999999999999999999"}) {
    EXPECT_EQ(first_since_of_gate(other), std::nullopt) << other;
  }
}

TEST(gates, the_reply_address_of_a_group_leads_to_its_ends) {
  const std::string reply = reply_of_group("g");
  EXPECT_TRUE(is_group_reply(reply));
  EXPECT_EQ(gate_of_reply(reply), ends_gate("g"));
  EXPECT_EQ(group_of_gate(ends_gate("g")), "g");
  for (const char* other : {"", "gate", "reply-gate:g"}) EXPECT_FALSE(is_group_reply(other)) << other;
  for (const std::string& other : {sent_gate("g"), told_gate("g"), std::string()}) EXPECT_EQ(group_of_gate(other), "");
}

TEST(gates, limits_have_the_names_that_earlier_releases_store) {
  using std::chrono::milliseconds;
  EXPECT_EQ(limit_gates("t", {}), "limit t\t0\t\t");
  EXPECT_EQ(limit_gates("t", {"api", {}, true, "customer", "tokens"}), "limit api\t00\t* cost=*\t");
  EXPECT_EQ(turn_gate("q", "k"), "order q\t00\t*\tk");
  const std::string gate = gate_of_key(limit_gates("a task", {"", milliseconds(500), false, "by", "n"}), "a key");
  EXPECT_EQ(gate, "limit a task\t500\tby cost=n\ta key");
  EXPECT_EQ(numbers_gate(gate), "numbers a task\t500\tby cost=n\t");
  EXPECT_EQ(numbers_gate(turn_gate("q", "k")), "");

  const limit_name read = read_limit_name(gate);
  EXPECT_EQ(std::tuple(read.name, read.per.count(), read.until_end, read.by, read.cost),
            std::tuple("a task", 500, false, "by", "n"));
  EXPECT_EQ(key_of_gate(gate), "a key");
  EXPECT_EQ(limit_of_numbers(numbers_gate(gate)), limit_of_gate(gate));
  EXPECT_EQ(read_limit_name(gates_named_like(gate)).name, "a task");
  EXPECT_TRUE(read_limit_name(turn_gate("q", "k")).until_end);
}

TEST(gates, waits_have_the_columns_that_earlier_releases_store) {
  const auto expect = [](const gate_condition& until, const stored_wait& wanted) {
    const gate_condition read = read_wait("g", wanted, until.permit() != nullptr);
    EXPECT_EQ(read.what.index(), until.what.index());
    for (const stored_wait& got : {stored_form(until), stored_form(read)}) {
      EXPECT_EQ(std::tie(got.entries, got.from, got.to), std::tie(wanted.entries, wanted.from, wanted.to));
    }
  };
  expect({"g", timer_wait{}}, {});
  expect({"g", signal_wait{"7", "high"}}, {0, "7", "high"});
  expect({"g", children_wait{1}}, {1});
  expect({"g", permit_wait{}}, {});
  expect({"g", permit_wait{7, job_priority::high}}, {0, "7", "high"});
  expect({"g", permit_wait{1, job_priority::low, true}}, {1, "", "low"});
}

TEST(gates, numbers_and_permits_have_the_columns_that_earlier_releases_store) {
  const gate_entry one = stored_form(set_limit{"limit t\t0\tby\t", "*", 5}).entry;
  EXPECT_EQ(std::tuple(one.gate, one.key, one.value, one.failed), std::tuple("numbers t\t0\tby\t", "=*", "5", true));
  EXPECT_EQ(read_set_limit(one).key, "*");
  const gate_entry all = stored_form(set_limit{"limit t\t0\tby\t", {}, {}}).entry;
  EXPECT_EQ(std::tuple(all.key, all.value), std::tuple("*", ""));
  EXPECT_EQ(stored_queue_and_count("q", 1), "q");
  EXPECT_EQ(stored_queue_and_count("q", 30), "q\t30");
  EXPECT_EQ(stored_seal(true, {7, static_cast<job_priority>(2)}), 75);
  for (int stored = 0; stored < 80; ++stored)
    EXPECT_EQ(stored_seal(read_seal(stored).first, read_seal(stored).second), stored);
}

TEST(gates, a_message_of_children_is_read_as_it_was_written) {
  const sent_children sent = read_sent(sent_text({"root", UINT32_MAX, "queue", "a task"})).value_or(sent_children{});
  EXPECT_EQ(std::tie(sent.root, sent.jobs, sent.queue, sent.task), std::tuple("root", UINT32_MAX, "queue", "a task"));
  for (const char* wrong : {"", "root", "root x queue task", "root -1 queue task", "root 4294967296 queue task"}) {
    EXPECT_FALSE(read_sent(wrong)) << wrong;
  }
}

TEST(gates, permits_are_read_from_a_complete_header_only) {
  message m;
  EXPECT_FALSE(permits_of(m));
  const std::vector<std::string> gates{"limit a\t0\tkey\tx y", "limit b\t60\t\t"};
  m.headers = {{"other", ""}, {kHeaderPermit, permits_text({"ticket", "queue", gates})}};
  const permits held = permits_of(m).value_or(permits{});
  EXPECT_EQ(std::tie(held.ticket, held.origin, held.gates), std::tuple("ticket", "queue", gates));
  for (const char* wrong : {"", "ticket", "ticket\nqueue", "ticket\nqueue\n", "\nqueue\ngate", "ticket\n\ngate"}) {
    m.headers[1].value = wrong;
    EXPECT_FALSE(permits_of(m)) << wrong;
  }
}

TEST(gates, a_copy_of_a_settlement_keeps_its_changes) {
  settlement first;
  first.changed_gates().sealed.emplace_back("a");
  settlement second = first;
  second.changed_gates().sealed.emplace_back("b");
  EXPECT_EQ(first.gates->sealed, std::vector<std::string>{"a"});
  EXPECT_EQ(second.gates->sealed, (std::vector<std::string>{"a", "b"}));
}

}  // namespace
}  // namespace leveret::core::gates_test
