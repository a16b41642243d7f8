// The order of steps between a broker and a store that belongs to no virtual host, with memory for both.
// hand_overs_test.cpp has a store that takes over jobs.
#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "cpp/support/session.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/memory/faults.hpp"
#include "transports/with_store/sql/sql_store.hpp"

namespace store_queues_test {
namespace {

using namespace leveret::core;
using leveret::errc;
using leveret::test::body_of;
using leveret::test::make_message;
using leveret::test::session;
using leveret::test::subscription;

constexpr const char* kLimit = "limit api";
constexpr const char* kPermitQueue = "q.with-permit";

/// Notes calls, and fails those that a test names.
class tapped final : public forwarding_transport,
                     parts::gate_store,
                     parts::result_store,
                     parts::control,
                     parts::hand_over_store {
 public:
  tapped(std::unique_ptr<transport> inner, loop& l) : forwarding_transport(std::move(inner)), loop_(l) {}

  transport& inner() { return *broker_; }
  void fail(std::string call) {
    const std::lock_guard lock(mutex_);
    failing_ = std::move(call);
  }
  std::vector<std::string> calls() {
    const std::lock_guard lock(mutex_);
    return calls_;
  }
  std::ptrdiff_t count(const std::string& call) {
    const std::vector<std::string> all = calls();
    return std::count(all.begin(), all.end(), call);
  }

  void declare(const std::string& queue, reply<declared> then) override {
    static_cast<void>(fails("declare"));
    broker_->declare(queue, std::move(then));
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    static_cast<void>(fails("glance"));
    broker_->glance(queue, std::move(then));
  }
  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    if (!fails("stats")) return broker_->stats(queue, std::move(then));
    loop_.post([then] { then({}, failure{errc::broker_unavailable, "away"}); });
  }
  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    static_cast<void>(fails("subscribe"));
    return broker_->subscribe(queue, w, std::move(events));
  }
  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    if (messages.front().find_header(kHeaderBegun) != nullptr) ++begun;
    if (!fails("publish")) return broker_->publish(std::move(messages), deadline, std::move(then));
    const publish_outcome gone{publish_status::refused, {errc::not_found, "no such queue"}, {}};
    loop_.post([then, all = std::vector<publish_outcome>(messages.size(), gone)] { then(all); });
  }
  void settle(std::vector<settlement> all, std::function<void(std::vector<settle_outcome>)> then) override {
    if (!fails("settle")) return broker_->settle(std::move(all), std::move(then));
    loop_.post([then, size = all.size()] { then(std::vector<settle_outcome>(size, {settle_status::failed, "away"})); });
  }
  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    if (!fails("change_gates")) return broker_->gates()->change_gates(std::move(changes), std::move(then));
    loop_.post([then] { then({}, failure{errc::broker_unavailable, "away"}); });
  }
  void exchange(exchanged_value what, reply<std::string> then) override {
    if (what.key.rfind("id:", 0) == 0) static_cast<void>(fails("exchange"));
    loop_.post([then, value = what.value] { then(value, {}); });
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    if (fails("watch_cancelled")) on_cancelled = [](const cancelled_job&) {};
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }

  void hand_over(handed_jobs, reply<std::vector<std::string>>) override { FAIL() << "the store has no owner"; }

  parts::hand_over_store* hand_overs() override { return this; }
  parts::gate_store* gates() override { return this; }
  parts::result_store* results() override { return this; }
  parts::control& control() override { return *this; }
  [[nodiscard]] bool wants_records() const override { return broker_->results()->wants_records(); }
  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    broker_->gates()->read_gates(std::move(query), std::move(then));
  }
  void read_entries(entry_query query, reply<entry_page> then) override {
    broker_->gates()->read_entries(std::move(query), std::move(then));
  }
  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    broker_->results()->fetch(std::move(message_ids), std::move(then));
  }
  void keep_results(std::vector<result_chunk> results, done then) override {
    broker_->results()->keep_results(std::move(results), std::move(then));
  }
  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    broker_->results()->read_records(part, cursor, std::move(then));
  }
  void erase(erasure what, done then) override { broker_->results()->erase(std::move(what), std::move(then)); }
  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    broker_->control().cancel(std::move(jobs), std::move(then));
  }
  void publish_report(report r, done then) override {
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    broker_->control().known(kind, id, std::move(then));
  }

  std::atomic<int> begun{0};

 private:
  bool fails(const std::string& call) {
    const std::lock_guard lock(mutex_);
    calls_.push_back(call);
    return failing_ == call;
  }

  loop& loop_;
  std::mutex mutex_;
  std::vector<std::string> calls_;
  std::string failing_;
};

void until(const std::function<bool()>& is_true) {
  const auto end = std::chrono::steady_clock::now() + leveret::test::kPatience;
  while (!is_true()) {
    ASSERT_LT(std::chrono::steady_clock::now(), end);
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
}

std::string url_of_test() {
  return std::string("memory://") + testing::UnitTest::GetInstance()->current_test_info()->name();
}

/// All sides of a test have the same broker and store.
struct side {
  explicit side(const std::string& keys = {}) : s([&](loop& l) { return open(l, keys); }) {
    s.declare("q");
    s.declare(kPermitQueue);
  }

  std::unique_ptr<transport> open(loop& l, const std::string& keys) {
    const std::string url = url_of_test();
    auto made_broker = std::make_unique<tapped>(open_memory(url, l, {}), l);
    auto made_store = std::make_unique<tapped>(open_memory(url + "_store", l, {}), l);
    broker = made_broker.get();
    store = made_store.get();
    transport_limits lim;
    lim.warn = [this](const char*, const std::string&) { ++warnings; };
    return with_sql_store(std::move(made_broker), std::move(made_store), "virtual host /",
                          keys.empty() ? nullptr : std::make_shared<const signing_keys>(keys), l, lim);
  }
  void change(gate_changes changes) {
    session::must(std::get<1>(s.wait<gate_answer, maybe_failure>(
        [&](auto then) { s.transport().gates()->change_gates(std::move(changes), then); })));
  }
  void let_out(std::vector<message> children) {
    gate_changes changes;
    changes.kept.push_back({"job p/1 0", "p/1"});
    for (message& m : children) changes.staged.push_back({"g", changes.staged.size(), std::move(m)});
    changes.opening = group_opening{
        "g", children.size(), static_cast<std::uint32_t>(children.size()), {"job p/1 0", "k", "v"}, {"ends g", "p/1"}};
    change(std::move(changes));
  }
  gate_info gate(const std::string& name) {
    const auto found = std::get<0>(s.wait<std::vector<gate_info>, maybe_failure>(
        [&](auto then) { s.transport().gates()->read_gates({{name}, {}, {}, {}, 10, 10}, then); }));
    return found.empty() ? gate_info{} : found.front();
  }
  std::pair<std::uint64_t, maybe_failure> glance(const std::string& queue) {
    auto [found, why] =
        s.wait<std::vector<queue_stats>, maybe_failure>([&](auto then) { s.transport().glance(queue, then); });
    return {why ? 0 : found.front().ready, why};
  }

  tapped* broker = nullptr;
  tapped* store = nullptr;
  std::atomic<int> warnings{0};
  session s;
};

parked_message limited(const std::string& job, std::uint32_t most) {
  parked_message p{make_message(kPermitQueue, job + "\n"), job, 0, {kLimit, permit_wait{}}, {"ticket " + job, most}};
  p.msg.due = kNeverDue;
  p.msg.headers.push_back({kHeaderPermit, permits_text({p.acquire.ticket, "q", {kLimit}})});
  return p;
}

gate_changes parking(std::vector<parked_message> all) {
  gate_changes changes;
  changes.parked = std::move(all);
  return changes;
}

settlement ending(const delivery& d) {
  settlement s;
  s.token = d.token;
  return s;
}

TEST(store_queues, a_delivery_stays_until_the_store_has_its_changes_and_others_do_not_wait) {
  side a;
  a.s.must_publish(leveret::test::make_messages("q", 2));
  subscription worker(a.s, "q");
  std::vector<settlement> both{ending(worker.next()), ending(worker.next())};
  both[0].changed_gates().parked.push_back(limited("a/1", 1));
  a.store->fail("change_gates");
  const std::vector<settle_outcome> outcomes = a.s.settle(both);
  EXPECT_EQ(outcomes[0].status, settle_status::failed);
  EXPECT_EQ(outcomes[1].status, settle_status::settled);
  EXPECT_EQ(a.s.queue("q").running, 1u);
  a.store->fail({});
  EXPECT_EQ(a.s.settle(both[0]).status, settle_status::settled);
  EXPECT_EQ(a.gate(kLimit).held, 1u);
}

TEST(store_queues, a_repeated_settlement_does_not_park_a_job_that_has_left_already) {
  side a;
  a.s.must_publish({make_message("q", "first\n")});
  subscription worker(a.s, "q");
  settlement s = ending(worker.next());
  s.changed_gates().parked.push_back({make_message("q", "again\n"), "a/1", 0, {"job a/1 0"}});
  a.broker->fail("settle");
  EXPECT_EQ(a.s.settle(s).status, settle_status::failed);
  EXPECT_EQ(body_of(worker.next()), "again\n");
  EXPECT_EQ(a.s.settle(s).status, settle_status::failed);
  a.broker->fail({});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  a.let_out({make_message("q", "last\n")});
  EXPECT_EQ(body_of(worker.next()), "last\n");
}

TEST(store_queues, the_end_of_a_child_is_stored_before_its_id_is_free) {
  side a;
  subscription worker(a.s, "q");
  a.let_out({make_message("q", "child\n")});
  settlement s = ending(worker.next());
  s.results.push_back({"chosen", reply_of_group("g"), 1, 1, "{\"line\":1,\"result\":7}\n"});
  s.released.push_back({key_of_id("chosen"), "chosen/1"});
  a.store->fail("change_gates");
  EXPECT_EQ(a.s.settle(s).status, settle_status::failed);
  EXPECT_EQ(a.store->count("exchange"), 0);
  a.store->fail({});
  EXPECT_EQ(a.s.settle(s).status, settle_status::settled);
  EXPECT_EQ(a.store->count("exchange"), 1);
  EXPECT_EQ(a.gate("ends g").entries, 1u);
}

TEST(store_queues, many_messages_reach_the_broker_in_order) {
  side a;
  a.let_out(leveret::test::make_messages("q", 2000));
  subscription worker(a.s, "q", {2000});
  for (int i = 0; i < 2000; ++i) ASSERT_EQ(body_of(worker.next()), std::to_string(i) + "\n");
}

TEST(store_queues, refused_messages_stay_in_the_store_until_their_queue_is_declared_again) {
  side a;
  a.let_out(leveret::test::make_messages("q", 300));
  a.broker->fail("publish");
  const std::ptrdiff_t declared = a.broker->count("declare");
  subscription worker(a.s, "q", {300});
  until([&] { return a.broker->count("declare") >= declared + 2; });
  EXPECT_EQ(a.s.queue("q").ready, 300u);
  a.broker->fail({});
  for (int i = 0; i < 300; ++i) ASSERT_EQ(body_of(worker.next()), std::to_string(i) + "\n");
  EXPECT_EQ(a.warnings, 1);
}

TEST(store_queues, a_confirmed_message_is_not_published_again_while_the_store_cannot_settle_it) {
  side a;
  a.store->fail("settle");
  a.let_out({make_message("q", "child\n")});
  subscription worker(a.s, "q");
  a.s.settle(worker.next());
  until([&] { return a.store->count("settle") > 0; });
  EXPECT_EQ(a.glance("q").first, 1u) << "it is on its way";
  a.store->fail({});
  a.s.close();
  EXPECT_EQ(a.broker->count("publish"), 1);
}

TEST(store_queues, any_job_counts_as_begun_if_it_may_have_been_published) {
  side a;
  a.store->fail("settle");
  a.let_out({make_message("q", "pay\n")});
  subscription worker(a.s, "q");
  EXPECT_EQ(worker.next().msg.find_header(kHeaderBegun), nullptr);
  until([&] { return a.store->count("settle") > 0; });
  lose_memory_deliveries(a.store->inner());
  a.store->fail({});
  until([&] { return a.broker->begun == 1; });  // memory drops the copy, which RabbitMQ does not
}

TEST(store_queues, nothing_is_moved_for_a_queue_that_the_worker_has_left_and_all_is_counted) {
  side a;
  subscription worker(a.s, kPermitQueue);
  a.change(parking({limited("a/1", 1)}));
  const delivery first = worker.next();
  worker.unsubscribe();
  a.change(parking({limited("b/1", 2), limited("c/1", 2)}));
  until([&] { return a.s.queue(kPermitQueue).ready == 1; });
  EXPECT_EQ(a.s.queue(kPermitQueue).parked, 1u);
  EXPECT_EQ(a.broker->count("publish"), 1);
  EXPECT_EQ(a.s.queue("q").parked, 0u);
}

TEST(store_queues, a_queue_that_only_the_store_has_is_found_while_it_has_jobs) {
  side a;
  a.let_out({make_message("q.shard.1", "child\n")});
  EXPECT_EQ(a.glance("q.shard.1").first, 1u);
  EXPECT_EQ(a.s.purge("q.shard.1").first, 1u);
  EXPECT_EQ(a.glance("q.shard.1").second.value_or(failure{}).code, errc::not_found);
}

TEST(store_queues, without_an_answer_of_the_store_no_queue_looks_empty_and_the_brokers_counts_stay) {
  side a;
  a.store->fail("stats");
  EXPECT_EQ(a.glance("q").first, 1u);
  EXPECT_EQ(a.s.queue("q").ready, 0u);
}

TEST(store_queues, a_worker_knows_a_cancellation_before_it_gets_the_job_that_has_left_its_gate) {
  side a;
  a.broker->fail("watch_cancelled");  // its news is late
  std::atomic<bool> known{false};
  static_cast<void>(a.s.wait<maybe_failure>([&](auto then) {
    a.s.transport().control().watch_cancelled([&known](const cancelled_job& job) { known = job.id == "b/1"; }, then);
  }));
  a.change(parking({limited("a/1", 1), limited("b/1", 1)}));
  const auto outcomes = std::get<0>(a.s.wait<std::vector<cancel_outcome>, maybe_failure>([&](auto then) {
    a.s.transport().control().cancel({{"b/1", "b", 1, "{\"line\":1,\"state\":\"cancelled\"}\n", false, 1}}, then);
  }));
  EXPECT_EQ(outcomes, std::vector{cancel_outcome::ended});
  subscription worker(a.s, kPermitQueue);
  EXPECT_EQ(body_of(worker.next(2).back()), "b/1\n");
  EXPECT_TRUE(known);
}

TEST(store_queues, a_message_keeps_the_signature_with_which_it_was_stored) {
  const std::string ours = "ours:0123456789abcdef0123456789abcdef";
  side a(ours);
  side same(ours);
  side other("other:0123456789abcdef0123456789abcdef");
  side keyless;
  same.let_out({make_message(kPermitQueue, "child\n")});
  same.change(parking({limited("a/1", 3)}));
  other.change(parking({limited("b/1", 3)}));
  keyless.change(parking({limited("c/1", 3)}));
  subscription worker(a.s, kPermitQueue);
  std::vector<std::string> reasons;
  for (const delivery& d : worker.next(4)) reasons.push_back(d.refused ? d.refused->reason : "");
  std::sort(reasons.begin(), reasons.end());  // refused ones do not go through the broker
  EXPECT_EQ(reasons, (std::vector<std::string>{"", "", "bad_signature", "unsigned"}));
}

TEST(store_queues, a_purge_gives_back_the_permits_of_what_it_removes_and_no_others) {
  side a;
  std::vector<parked_message> all;
  all.reserve(700);
  for (int i = 0; i < 700; ++i) all.push_back(limited("j/" + std::to_string(i + 1), 600));
  a.change(parking(std::move(all)));
  subscription worker(a.s, kPermitQueue, {1});
  const delivery running = worker.next();
  session broker([](loop& l) { return open_memory(url_of_test(), l, {}); });
  until([&] { return broker.queue(kPermitQueue).ready == 599; });
  worker.unsubscribe();
  EXPECT_EQ(a.s.purge(kPermitQueue).first, 699u);
  const gate_info limit = a.gate(kLimit);
  EXPECT_EQ(limit.waiting, 0u);
  ASSERT_EQ(limit.held, 1u);
  EXPECT_EQ(limit.holders.at(0).job + "\n", body_of(running));
}

}  // namespace
}  // namespace store_queues_test
