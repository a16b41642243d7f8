// How jobs cross from a broker into a real SQL store. The broker is in memory, so that a test can fail its calls.
#include <gtest/gtest.h>

#include <atomic>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "cpp/support/folder.hpp"
#include "cpp/support/program.hpp"
#include "cpp/support/session.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/memory/faults.hpp"
#include "transports/with_store/deduplication/deduplication.hpp"
#include "transports/with_store/sql/sql_store.hpp"

namespace hand_overs_test {
namespace {

using namespace leveret::core;
using leveret::errc;
using leveret::test::body_of;
using leveret::test::session;
using leveret::test::subscription;

std::string line(int n) { return R"({"task":"t","retry_count":0,"args":[)" + std::to_string(n) + "]}\n"; }
std::string line_with_id(const message& of, int n) {
  return R"({"task":"t","retry_count":0,"args":[)" + std::to_string(n) + R"(],"id":")" + of.id + "/" +
         std::to_string(n) + "\"}\n";
}

message jobs(const std::string& lines, const std::string& queue = "q") {
  message m;
  m.id = make_message_id(wall_clock_now(), system_random());
  m.queue = queue;
  m.data = body(lines);
  m.jobs = static_cast<std::uint32_t>(split_lines(lines).size() - 1);
  return m;
}

message next_week(const std::string& lines, const std::string& queue = "q") {
  message m = jobs(lines, queue);
  m.due = wall_clock_now() + unix_ms{7} * 86'400'000;
  return m;
}

settlement retrying(const delivery& d) {
  settlement s;
  s.token = d.token;
  s.publish.push_back(next_week(line(1), d.msg.queue));
  return s;
}

message payment() {
  message m = jobs(line(1));
  m.headers.push_back({kHeaderMaxCrashes, "1"});
  return m;
}

settlement beginning(const delivery& d) {
  settlement s;
  s.token = d.token;
  s.final = false;
  s.publish.emplace_back(d.msg).headers.push_back({kHeaderBegun, "1"});
  return s;
}

/// A broker that fails the next settlements, or a store that loses its answers or is down. Memory drops a second
/// message with an id, and RabbitMQ does not. So an id arrives without what follows a `#` in it.
class faulty final : public forwarding_transport, parts::hand_over_store {
 public:
  faulty(std::unique_ptr<transport> inner, loop& l) : forwarding_transport(std::move(inner)), loop_(l) {}

  transport& inner() { return *broker_; }
  parts::hand_over_store* hand_overs() override { return this; }
  [[nodiscard]] health how_it_is() const override { return is_down ? health{health_state::connecting, {}} : health{}; }
  void settle(std::vector<settlement> all, std::function<void(std::vector<settle_outcome>)> then) override {
    if (!fails) return broker_->settle(std::move(all), std::move(then));
    loop_.post([then, size = all.size()] { then(std::vector<settle_outcome>(size, {settle_status::failed, "away"})); });
  }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    events.on_delivery = [next = events.on_delivery](delivery d) {
      d.msg.id = d.msg.id.substr(0, d.msg.id.find('#'));
      next(std::move(d));
    };
    return broker_->subscribe(queue, w, std::move(events));
  }
  void hand_over(handed_jobs handed, reply<std::vector<std::string>> then) override {
    ++transactions;
    if (fails) return loop_.post([then] { then({}, failure{errc::broker_unavailable, "away"}); });
    broker_->hand_overs()->hand_over(std::move(handed), [this, then](auto others, const maybe_failure& why) {
      then(std::move(others), loses_answers ? failure{errc::broker_unavailable, "away"} : why);
    });
  }

  std::atomic<bool> fails{false};
  std::atomic<bool> loses_answers{false};
  std::atomic<bool> is_down{false};
  std::atomic<int> transactions{0};

 private:
  loop& loop_;
};

class hand_overs : public testing::TestWithParam<const char*> {
 protected:
  /// Sides with the same `host` have the same broker. All have the same store.
  struct side {
    side(const hand_overs& test, const std::string& host)
        : s([&](loop& l) {
            auto made_broker = std::make_unique<faulty>(open_memory("memory://" + test.name_ + host, l, {}), l);
            auto made_store = std::make_unique<faulty>(open_transport(test.store_, l, {}), l);
            broker = made_broker.get();
            store = made_store.get();
            return with_sql_store(std::move(made_broker), std::move(made_store), host, nullptr, l, {});
          }) {
      s.declare("q");
    }

    faulty* broker = nullptr;
    faulty* store = nullptr;
    session s;
  };

  /// What the store and the broker of the host "a" have themselves.
  [[nodiscard]] queue_stats in_store(const std::string& queue = "q") const { return counts_at(store_, queue); }
  [[nodiscard]] queue_stats in_broker(const std::string& queue = "q") const {
    return counts_at("memory://" + name_ + "a", queue);
  }

 private:
  static queue_stats counts_at(const std::string& url, const std::string& queue) {
    session plain([&](loop& l) { return open_transport(url, l, {}); });
    plain.declare(queue);
    return plain.queue(queue);
  }

  const leveret::test::folder files_;
  const std::string name_ = make_message_id(wall_clock_now(), system_random());
  const std::string store_ = GetParam() == std::string("sqlite")
                                 ? files_.url("store.db")
                                 : leveret::testing_support::postgresql_server::shared().new_url();
};

TEST_P(hand_overs, retries_dead_jobs_and_delayed_sends_wait_in_the_store) {
  side a(*this, "a");
  a.s.must_publish({jobs(line(1) + line(2)), next_week(line(3))});
  subscription worker(a.s, "q");
  settlement s = retrying(worker.next());
  s.dead.push_back({"q", "dead/1", R"({"id":"dead/1"})"});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(in_store().delayed, 2u);
  EXPECT_EQ(in_store().dead, 1u);
  EXPECT_EQ(in_broker().delayed, 0u);
  EXPECT_EQ(in_broker().running, 0u);
  EXPECT_EQ(a.s.queue("q").delayed_jobs, 2u);
  EXPECT_EQ(a.s.dead("q", {}, 10).first.entries.size(), 1u);
}

TEST_P(hand_overs, a_message_whose_jobs_succeed_needs_none) {
  side a(*this, "a");
  a.s.must_publish({jobs(line(1))});
  subscription worker(a.s, "q");
  const delivery d = worker.next();
  settlement s;
  s.token = d.token;
  s.results.push_back({d.msg.id, "reply", 1, 1, "{\"line\":1,\"result\":7}\n"});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(a.store->transactions, 0);
  EXPECT_EQ(a.s.fetch({d.msg.id}).size(), 1u);
}

TEST_P(hand_overs, a_job_in_the_store_is_delivered_from_there) {
  side a(*this, "a");
  a.s.must_publish({jobs(line(1))});
  subscription worker(a.s, "q");
  settlement s = retrying(worker.next());
  s.publish.front().due = 0;
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  const delivery again = worker.next();
  EXPECT_EQ(again.msg.id, s.publish.front().id);
  EXPECT_EQ(in_store().running, 1u);
  EXPECT_EQ(in_broker().running, 0u);
  EXPECT_EQ(a.s.settle(again).status, settle_status::settled);
  EXPECT_EQ(in_store().running, 0u);
}

TEST_P(hand_overs, one_that_is_repeated_stores_its_jobs_once) {
  side a(*this, "a");
  a.s.must_publish({jobs(line(1))});
  subscription worker(a.s, "q");
  settlement s;
  s.token = worker.next().token;
  s.dead.push_back({"q", "dead/1", R"({"id":"dead/1"})"});
  s.results.push_back({"dead", "reply", 1, 1, "{\"line\":1,\"state\":\"dead\"}\n"});
  a.store->loses_answers = true;
  EXPECT_EQ(a.s.settle(s).status, settle_status::failed);
  a.store->loses_answers = false;
  a.broker->fails = true;
  EXPECT_EQ(a.s.settle(s).status, settle_status::failed);
  a.broker->fails = false;
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(in_store().dead, 1u);
}

TEST_P(hand_overs, a_message_that_comes_back_afterwards_has_no_jobs) {
  for (const bool has_own_id : {false, true}) {
    side a(*this, "a");
    message m = jobs("{\"plain\":1}\n");
    if (has_own_id) m.id = "order 7";
    a.s.must_publish({m});
    subscription worker(a.s, "q");
    a.broker->fails = true;
    EXPECT_EQ(a.s.settle(retrying(worker.next())).status, settle_status::failed);
    a.broker->fails = false;
    lose_memory_deliveries(a.broker->inner());
    const delivery again = worker.next();
    EXPECT_TRUE(again.is_settled);
    a.s.settle(again);
  }
}

TEST_P(hand_overs, another_program_may_send_an_equal_message_again) {
  side a(*this, "a");
  subscription worker(a.s, "q");
  for (int i = 0; i < 2; ++i) {
    message m = jobs("{\"plain\":1}\n");
    m.id = "refresh#" + std::to_string(i);
    a.s.must_publish({m});
    EXPECT_EQ(a.s.settle(retrying(worker.next())).status, settle_status::settled);
  }
  EXPECT_EQ(in_store().delayed, 2u);
}

TEST_P(hand_overs, a_message_comes_back_without_the_jobs_of_its_checkpoints) {
  side a(*this, "a");
  const message m = jobs(line(1) + line(2) + line(3));
  a.s.must_publish({m});
  subscription worker(a.s, "q");
  for (const std::string& left : {line_with_id(m, 2) + line_with_id(m, 3), line_with_id(m, 3)}) {
    settlement s = retrying(worker.next());
    s.final = false;
    s.publish.insert(s.publish.begin(), m)->data = body(left);
    EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
    lose_memory_deliveries(a.broker->inner());
  }
  const delivery last = worker.next();
  EXPECT_EQ(last.msg.jobs, 1u);
  EXPECT_NE(body_of(last).find(m.id + "/3"), std::string::npos);
  EXPECT_EQ(a.s.settle(retrying(last)).status, settle_status::settled);
  EXPECT_EQ(in_store().delayed, 3u);
}

TEST_P(hand_overs, of_two_copies_only_one_goes_on_also_among_others) {
  side a(*this, "a");
  const message m = jobs(line(1));
  a.s.must_publish({m});
  subscription worker(a.s, "q");
  EXPECT_EQ(a.s.settle(retrying(worker.next())).status, settle_status::settled);
  message copy = m;
  copy.id += "#copy";
  a.s.must_publish({jobs(line(2)), copy, jobs(line(3))});
  std::vector<settlement> all;
  for (const delivery& d : worker.next(3)) all.push_back(retrying(d));
  std::vector<settle_status> outcomes;
  for (const settle_outcome& each : a.s.settle(all)) outcomes.push_back(each.status);
  EXPECT_EQ(outcomes, (std::vector{settle_status::settled, settle_status::fenced, settle_status::settled}));
  EXPECT_EQ(in_store().delayed, 3u);
}

TEST_P(hand_overs, a_payment_that_has_begun_says_so_when_it_comes_back) {
  side a(*this, "a");
  a.s.must_publish({payment()});
  subscription worker(a.s, "q");
  static_cast<void>(worker.next());
  lose_memory_deliveries(a.broker->inner());
  const delivery unbegun = worker.next();
  EXPECT_EQ(unbegun.msg.find_header(kHeaderBegun), nullptr);
  EXPECT_EQ(a.s.settle(beginning(unbegun)).status, settle_status::settled);
  lose_memory_deliveries(a.broker->inner());
  EXPECT_NE(worker.next().msg.find_header(kHeaderBegun), nullptr);
}

TEST_P(hand_overs, of_two_copies_of_a_payment_one_either_begins_or_gets_a_new_id) {
  side a(*this, "a");
  subscription worker(a.s, "q");
  for (const bool begins_first : {true, false}) {
    const message m = payment();
    message copy = m;
    copy.id += "#copy";
    a.s.must_publish({m, copy});
    const std::vector<delivery> both = worker.next(2);
    std::vector<settlement> steps{beginning(both[0]), retrying(both[1])};
    if (!begins_first) std::swap(steps[0], steps[1]);
    EXPECT_EQ(a.s.settle(steps[0]).status, settle_status::settled);
    EXPECT_EQ(a.s.settle(steps[1]).status, settle_status::fenced);
    EXPECT_EQ(in_store().delayed, begins_first ? 0u : 1u);
  }
}

TEST_P(hand_overs, a_payment_that_has_failed_to_get_a_new_id_begins_also_after_it_was_passed_on) {
  side a(*this, "a");
  a.s.must_publish({payment()});
  subscription worker(a.s, "q");
  a.store->is_down = a.broker->fails = true;  // so the move goes to the broker, and fails there
  settlement move = retrying(worker.next());
  move.publish.push_back(move.publish.front());
  EXPECT_EQ(a.s.settle(move).status, settle_status::failed);
  a.store->is_down = a.broker->fails = false;
  lose_memory_deliveries(a.broker->inner());
  const delivery back = worker.next();
  settlement passing_on;
  passing_on.token = back.token;
  passing_on.publish = {back.msg};
  EXPECT_EQ(a.s.settle(passing_on).status, settle_status::settled);
  EXPECT_EQ(a.s.settle(beginning(worker.next())).status, settle_status::settled);
}

TEST_P(hand_overs, a_redelivered_copy_of_a_payment_stops_the_move_of_the_other_one) {
  side a(*this, "a");
  side b(*this, "a");
  message m = payment();
  a.s.must_publish({m});
  subscription mover(a.s, "q", {1});
  settlement move = retrying(mover.next());
  move.records.push_back(record_chunk(m.id, 1, 1, "{}\n"));
  a.store->fails = true;
  EXPECT_EQ(a.s.settle(move).status, settle_status::failed);
  a.store->fails = false;
  m.id += "#copy";
  m.headers.push_back({kHeaderCrashes, "0"});
  b.s.must_publish({m});
  subscription other(b.s, "q");
  EXPECT_EQ(b.s.settle(beginning(other.next())).status, settle_status::settled);
  EXPECT_EQ(a.s.settle(move).status, settle_status::fenced);
  EXPECT_EQ(in_store().delayed, 0u);
}

TEST_P(hand_overs, a_redelivered_copy_of_a_payment_also_stops_a_move_through_the_broker) {
  side a(*this, "a");
  side b(*this, "a");
  a.s.declare("next");
  message m = payment();
  a.s.must_publish({m});
  subscription mover(a.s, "q", {1});
  settlement move;
  move.token = mover.next().token;
  move.publish.emplace_back(payment()).queue = "next";
  a.store->fails = true;  // so that the second try goes through the broker
  EXPECT_EQ(a.s.settle(move).status, settle_status::failed);
  a.store->fails = false;
  m.id += "#copy";
  m.headers.push_back({kHeaderCrashes, "0"});
  b.s.must_publish({m});
  subscription other(b.s, "q");
  const delivery copy = other.next();
  EXPECT_FALSE(copy.is_settled);
  EXPECT_EQ(b.s.settle(beginning(copy)).status, settle_status::settled);
  EXPECT_EQ(a.s.settle(move).status, settle_status::settled);
  subscription third(a.s, "next");
  EXPECT_EQ(a.s.settle(beginning(third.next())).status, settle_status::fenced);
  mover.unsubscribe();
  m.id += " that comes back after it has begun";
  b.s.must_publish({m});
  const delivery again = other.next();
  EXPECT_FALSE(again.is_settled);  // or the job would have no end
  EXPECT_NE(again.msg.find_header(kHeaderBegun), nullptr);
}

TEST_P(hand_overs, a_job_frees_its_key_when_it_ends_in_the_store) {
  side a(*this, "a");
  const auto send = [&a] {
    message m = jobs(line(1));
    m.due = wall_clock_now() + 50;
    m.headers.push_back({kHeaderClaim, claim_text({held_until::end, m.due + 600'000, m.id + "/1", "key"})});
    return a.s.publish(m).existing;
  };
  EXPECT_EQ(send(), "");
  subscription worker(a.s, "q");
  const delivery d = worker.next();
  EXPECT_EQ(send(), d.msg.id + "/1");
  settlement s;
  s.token = d.token;
  s.released.push_back({"key", d.msg.id + "/1"});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(send(), "");
}

TEST_P(hand_overs, ordered_jobs_and_those_that_need_no_store_while_it_is_down_stay_with_the_broker) {
  side a(*this, "a");
  const std::string ordered = ordered_queue("q", 0);
  a.s.declare(ordered);
  a.s.must_publish({jobs(line(1), ordered), next_week(line(2), ordered)});
  subscription in_order(a.s, ordered);
  EXPECT_EQ(a.s.settle(retrying(in_order.next())).status, settle_status::settled);
  EXPECT_EQ(in_broker(ordered).delayed, 2u);
  a.store->is_down = true;
  a.s.must_publish({jobs(line(1)), next_week(line(2))});
  subscription worker(a.s, "q");
  EXPECT_EQ(a.s.settle(retrying(worker.next())).status, settle_status::settled);
  EXPECT_EQ(in_broker().delayed, 2u);
  EXPECT_EQ(a.store->transactions, 0);
}

TEST_P(hand_overs, another_virtual_host_neither_sees_nor_adds_jobs_until_it_parks_one) {
  side b(*this, "b");
  b.s.must_publish({next_week(line(1))});
  side a(*this, "a");
  a.s.must_publish({next_week(line(2))});
  EXPECT_EQ(in_store().delayed, 1u);
  EXPECT_EQ(in_broker().delayed, 1u);
  EXPECT_EQ(a.s.purge("q").first, 1u);
  EXPECT_EQ(in_store().delayed, 1u);

  a.s.must_publish({jobs(line(3))});
  subscription worker(a.s, "q");
  settlement s;
  s.token = worker.next().token;
  s.changed_gates().parked.push_back({jobs(line(4)), "a/1", 0, {"job a/1 0"}});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(body_of(worker.next()), line(4));
}

TEST(successors, a_redelivered_copy_of_a_payment_voids_the_move_of_the_other_one) {
  const leveret::testing_support::redis_server redis;
  message m = payment();
  faulty* storing = nullptr;
  const auto open = [&, broker = "memory://" + m.id](loop& l) {
    auto made = std::make_unique<faulty>(open_memory(broker, l, {}), l);
    made = std::make_unique<faulty>(with_results(std::move(made), open_results_store(redis.url(), l, {}), l, {}), l);
    storing = made.get();
    return with_deduplication(std::move(made), nullptr, std::make_shared<const open_calls>(l), {});
  };
  session b(open);
  session a(open);
  a.declare("q");
  a.must_publish({m});
  subscription mover(a, "q", {1});
  settlement move;
  move.token = mover.next().token;
  move.publish.push_back(jobs(line_with_id(m, 1)));
  storing->fails = true;
  EXPECT_EQ(a.settle(move).status, settle_status::failed);
  storing->fails = false;
  m.id += "#copy";
  m.headers.push_back({kHeaderCrashes, "0"});
  b.must_publish({m});
  subscription other(b, "q", {1});
  EXPECT_EQ(b.settle(beginning(other.next())).status, settle_status::settled);
  EXPECT_EQ(a.settle(move).status, settle_status::settled);
  EXPECT_TRUE(mover.next().is_settled);
}

INSTANTIATE_TEST_SUITE_P(stores, hand_overs, testing::Values("sqlite", "postgresql"));

}  // namespace
}  // namespace hand_overs_test
