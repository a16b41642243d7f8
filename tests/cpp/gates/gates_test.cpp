// The names of gates, and the texts that are stored in them and in headers.
#include "gates/gates.hpp"

#include <gtest/gtest.h>

#include <string>
#include <tuple>
#include <vector>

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
