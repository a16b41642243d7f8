// Workers rest between their transactions while a program sends in a loop: what waits then, and what ends a rest.
#include <gtest/gtest.h>

#include <chrono>
#include <cstdint>
#include <future>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/folder.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/writer/send_loops.hpp"

namespace leveret::core::sqlite_send_loops_test {
namespace {

using namespace std::chrono_literals;
using test::make_messages;

struct sqlite_send_loop : testing::Test {
  sqlite::send_loop sends;
  sqlite::send_loop::time now{1h};

  /// Returns how many of the sends belong to a loop.
  int send(int count, std::chrono::microseconds gap, std::chrono::microseconds takes = 300us) {
    int in_loop = 0;
    for (int i = 0; i < count; ++i) {
      in_loop += sends.begin_send(now += gap) ? 1 : 0;
      sends.end_send(now += takes);
    }
    return in_loop;
  }
};

TEST_F(sqlite_send_loop, begins_after_eight_sends) { EXPECT_EQ(send(20, 50us), 12); }

TEST_F(sqlite_send_loop, is_not_a_program_that_works_between_its_sends) {
  EXPECT_EQ(send(20, 400us), 0);
  EXPECT_EQ(send(20, 3ms, 20ms), 0);
}

TEST_F(sqlite_send_loop, goes_on_after_one_late_send) {
  send(20, 50us);
  EXPECT_EQ(send(1, 5ms), 0);
  EXPECT_EQ(send(1, 50us), 1);
}

/// Time never ends a rest.
transport_limits endless_rests() {
  transport_limits lim;
  lim.ack_flush = 1h;
  return lim;
}

window window_of(std::uint32_t messages) {
  window w;
  w.messages = messages;
  return w;
}

struct sqlite_senders : testing::Test {
  const test::folder f;
  test::session sender{f.url()};
  sqlite::seat here{f.file()};
  std::promise<void> has_sent;

  sqlite_senders() {
    sender.declare("q");
    sender.must_publish(make_messages("q", 10));
  }
  /// Each answer sends the next job, until that counts as a loop.
  void send_at_most(int jobs) {
    if (jobs == 0 || here.header().sends_in_loops > 0) return has_sent.set_value();
    sender.transport().publish(make_messages("q", 1), sender.loop().now() + test::kPatience,
                               [this, jobs](const std::vector<publish_outcome>&) { send_at_most(jobs - 1); });
  }
  bool is_loop_within(int jobs) {
    const std::future<void> sent = has_sent.get_future();
    send_at_most(jobs);
    sent.wait();
    sender.destroy();
    return here.header().sends_in_loops > 0;
  }
};

TEST_F(sqlite_senders, tell_workers_of_their_loop) { EXPECT_TRUE(is_loop_within(10'000)); }

TEST_F(sqlite_senders, are_in_no_loop_while_they_watch_results) {
  const test::results watching(sender, "reply");
  EXPECT_FALSE(is_loop_within(30));
}

struct sqlite_rests : sqlite_senders {
  using answer = std::future<settle_status>;

  test::session worker{f.url(), endless_rests()};
  std::unique_ptr<test::subscription> consumer;

  /// The worker takes messages after a loop has sent one.
  void take(window w = window_of(100)) {
    ++here.header().sends_in_loops;
    consumer = std::make_unique<test::subscription>(worker, "q", w);
  }
  answer finish(settlement s = {}) {
    const delivery d = consumer->next();
    s.token = d.token;
    s.results.push_back({d.msg.id, "reply", 1, 1, "r\n"});
    const auto told = std::make_shared<std::promise<settle_status>>();
    answer made = told->get_future();
    worker.transport().settle({s}, [told](const std::vector<settle_outcome>& o) { told->set_value(o.at(0).status); });
    return made;
  }
  /// Whether it waits after the worker has seen all that was handed in before.
  bool waits(const answer& settled) {
    (void)worker.queue("q");
    return settled.wait_for(0s) != std::future_status::ready;
  }
  static void expect_settled(answer settled) {
    ASSERT_EQ(settled.wait_for(test::kPatience), std::future_status::ready);
    EXPECT_EQ(settled.get(), settle_status::settled);
  }
  answer finish_and_see_it_wait() {
    answer settled = finish();
    EXPECT_TRUE(waits(settled));
    return settled;
  }
};

TEST_F(sqlite_rests, store_ten_results_in_one_transaction_when_a_program_looks_for_one) {
  take();
  answer last = finish_and_see_it_wait();
  const std::uint32_t turns = here.header().next;
  for (int i = 0; i < 9; ++i) last = finish_and_see_it_wait();
  (void)sender.fetch({"any"});
  expect_settled(std::move(last));
  EXPECT_EQ(here.header().next - turns, 1u);
}

TEST_F(sqlite_rests, end_for_a_send_outside_a_loop_and_then_do_not_delay_its_result) {
  take();
  answer settled = finish_and_see_it_wait();
  ++here.header().sends_in_loops;
  sender.must_publish(make_messages("q", 1));
  expect_settled(std::move(settled));
  (void)consumer->next(9);
  EXPECT_FALSE(waits(finish()));
}

TEST_F(sqlite_rests, do_not_hear_of_loops_and_find_their_messages_afterwards) {
  take();
  answer settled = finish_and_see_it_wait();
  sqlite::location at;
  at.path = f.file();
  sqlite::store db(at, {});
  ASSERT_TRUE(db.begin(false));
  db.publish(test::make_message("q", "{}\n", "late"), db.declare("q"), worker.loop().wall());
  db.commit();
  here.ring(db.take_rings(), sqlite::ring_for::not_resting);
  EXPECT_TRUE(waits(settled));
  worker.declare("other");
  EXPECT_EQ(worker.queue("q").ready, 0u);
}

TEST_F(sqlite_rests, end_when_a_program_begins_to_watch) {
  take();
  answer settled = finish_and_see_it_wait();
  const test::results watching(sender, "reply");
  expect_settled(std::move(settled));
}

TEST_F(sqlite_rests, end_for_a_watched_result) {
  here.set_interest(sqlite::reply_interest("reply"));
  take();
  EXPECT_FALSE(waits(finish()));
}

TEST_F(sqlite_rests, do_not_begin_after_a_send_outside_a_loop) {
  sender.must_publish(make_messages("q", 1));
  take();
  EXPECT_FALSE(waits(finish()));
}

TEST_F(sqlite_rests, end_for_a_retry) {
  take();
  settlement retry;
  retry.publish = make_messages("q", 1);
  EXPECT_FALSE(waits(finish(retry)));
}

TEST_F(sqlite_rests, do_not_begin_with_a_full_window) {
  take(window_of(10));
  EXPECT_FALSE(waits(finish()));
}

TEST_F(sqlite_rests, end_when_the_consumer_leaves) {
  take();
  answer settled = finish_and_see_it_wait();
  consumer->unsubscribe();
  expect_settled(std::move(settled));
}

TEST_F(sqlite_rests, end_before_a_close) {
  take();
  answer settled = finish_and_see_it_wait();
  worker.close();
  expect_settled(std::move(settled));
}

TEST_F(sqlite_rests, need_a_new_send_of_a_loop) {
  take();
  (void)finish_and_see_it_wait();
  worker.declare("other");
  EXPECT_FALSE(waits(finish()));
}

TEST_F(sqlite_senders, cause_rests_that_end_by_themselves) {
  test::session s(f.url());
  ++here.header().sends_in_loops;
  test::subscription consumer(s, "q", window_of(100));
  EXPECT_EQ(s.settle(consumer.next()).status, settle_status::settled);
}

}  // namespace
}  // namespace leveret::core::sqlite_send_loops_test
