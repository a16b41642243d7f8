// The parts of the SQLite writer that need no thread.
#include <gtest/gtest.h>

#include <chrono>
#include <deque>
#include <string>
#include <vector>

#include "cpp/support/folder.hpp"
#include "transports/sqlite/writer/mailboxes.hpp"
#include "transports/sqlite/writer/ownership.hpp"
#include "transports/sqlite/writer/waiting_acks.hpp"

namespace leveret::core::sqlite::sqlite_parts_test {
namespace {

using namespace std::chrono_literals;

settle_op acks_of(std::size_t deliveries) { return {std::vector<settlement>(deliveries), nullptr, {}}; }

struct sqlite_waiting_acks : testing::Test {
  transport_limits lim;
  const waiting_acks::time start{};
  waiting_acks acks{lim, start};

  sqlite_waiting_acks() {
    lim.ack_flush = 10ms;
    lim.ack_flush_messages = 4;
    lim.ack_flush_commits = 2;
  }
};

TEST_F(sqlite_waiting_acks, wait_from_the_first_one_until_there_are_enough) {
  acks.add(acks_of(1), start + 1ms);
  acks.add(acks_of(2), start + 5ms);
  EXPECT_EQ(acks.due(1ms, false), start + 11ms);
  acks.add(acks_of(1), start + 6ms);
  EXPECT_LE(acks.due(1ms, false), start + 6ms);
}

TEST_F(sqlite_waiting_acks, wait_only_for_the_time_of_a_few_commits_if_they_are_awaited) {
  acks.add(acks_of(1), start);
  EXPECT_EQ(acks.due(1ms, true), start + 2ms);
  EXPECT_EQ(acks.due(1s, true), start + 10ms);
}

TEST_F(sqlite_waiting_acks, do_not_wait_if_they_are_rare) {
  acks.add(acks_of(1), start + 1s);
  EXPECT_EQ(acks.due(1ms, false), start + 1s);
}

TEST_F(sqlite_waiting_acks, are_written_in_order_before_later_writes) {
  acks.add(acks_of(1), start);
  acks.add(acks_of(2), start);
  std::deque<write_op> writes{acks_of(3)};
  acks.move_to_front_of(writes);
  for (std::size_t i = 0; i < 3; ++i) EXPECT_EQ(std::get<settle_op>(writes.at(i)).settlements.size(), i + 1);
  EXPECT_EQ(acks.deliveries(), 0u);
}

TEST(sqlite_inbox, keeps_what_it_accepted_until_the_earliest_deadline) {
  inbox in;
  const loop::clock::time_point start{};
  EXPECT_EQ(in.add(write_op(acks_of(1))), 1u);
  EXPECT_FALSE(in.is_overdue(start + 1h));
  in.close(start + 1s);
  in.close(start + 5s);
  EXPECT_EQ(in.add(write_op(acks_of(1))), 0u);
  EXPECT_FALSE(in.is_overdue(start));
  EXPECT_TRUE(in.is_overdue(start + 1s));
  EXPECT_EQ(in.take().size(), 1u);
}

TEST(sqlite_refusal, of_a_removal_counts_only_committed_steps) {
  std::uint64_t told = 0;
  write_op op = removal_op{nullptr, [&](std::uint64_t count, const maybe_failure&) { told = count; }, {false, 30}, 20};
  why_refused(op, no_room("jobs.db"))();
  EXPECT_EQ(told, 20u);
}

location prepared(const std::string& url) {
  location at = parse_url(url);
  prepare_file(at);
  return at;
}

struct sqlite_ownership : testing::Test {
  const test::folder f;
  const location at = prepared(f.url());
  store db{at, {}};
  seat here{at.path};
  ownership owner{db, here};

  /// Returns whether the leases are lost.
  bool transact() {
    EXPECT_TRUE(db.begin(false));
    owner.step();
    db.commit();
    return owner.committed();
  }
  void remove_row() {
    ASSERT_TRUE(db.begin(false));
    db.remove_owner(owner.key(), true);
    db.commit();
  }
};

TEST_F(sqlite_ownership, has_a_row_only_after_a_commit_with_a_consumer) {
  EXPECT_FALSE(owner.needs_transaction());
  owner.add_consumers(1, 1);
  ASSERT_TRUE(db.begin(false));
  owner.step();
  db.rollback();
  EXPECT_EQ(owner.key(), 0);
  EXPECT_TRUE(owner.needs_transaction());
  EXPECT_FALSE(transact());
  EXPECT_TRUE(db.has_owner(owner.key()));
  EXPECT_FALSE(owner.needs_transaction());
}

TEST_F(sqlite_ownership, reports_each_removal_of_its_row_once_and_restores_its_consumers) {
  owner.add_consumers(1, 2);
  transact();
  remove_row();
  EXPECT_TRUE(transact());
  EXPECT_FALSE(owner.find_removal());
  remove_row();
  EXPECT_TRUE(owner.find_removal());
  EXPECT_TRUE(owner.needs_transaction());
  EXPECT_FALSE(transact());
  EXPECT_EQ(db.live_consumers(here).at(1), 2u);
}

}  // namespace
}  // namespace leveret::core::sqlite::sqlite_parts_test
