// Random changes give the same gates and deliveries as on the memory transport. Rests and waits last hours, so the time
// that the test takes changes nothing.
#include <algorithm>
#include <memory>
#include <random>
#include <set>
#include <utility>

#include "conformance/fixture.hpp"
#include "conformance/gate_calls.hpp"

namespace leveret::conformance::gates_random_test {
namespace {

using core::gate_changes;

constexpr int kChanges = 120;

/// Makes changes for two queues. Only the first one has a consumer, and the second one is purged.
class random_changes {
 public:
  random_changes(unsigned seed, texts queues) : random_(seed), queues_(std::move(queues)) {
    for (int i = 0; i < 3; ++i) limits_.push_back(fresh_limit());
    for (int i = 0; i < 4; ++i) groups_.emplace_back();
  }

  std::uint32_t below(std::size_t end) { return static_cast<std::uint32_t>(random_() % end); }
  const std::string& some_job() { return jobs_[jobs_.size() - 1 - below(std::min<std::size_t>(jobs_.size(), 10))]; }

  [[nodiscard]] texts all_gates() const {
    texts all = limits_;
    all.push_back(line());
    for (const std::string& limit : limits_) all.push_back(core::numbers_gate(limit));
    for (const test_group& group : groups_) all.insert(all.end(), {group.steps, group.ends});
    return all;
  }

  core::result_chunk some_result() {
    return make_chunk(jobs_[0], core::reply_of_group(pick(groups_).name), 1 + below(9), std::to_string(below(100)));
  }

  /// The next job with several limits goes on with the oldest of these tickets, whose messages have left their gates.
  void go_on_with(const std::set<std::string>& holders) {
    for (const auto& each : tickets_) {
      if (holder_.empty() && holders.count(each.ticket) != 0 && gone_on_.insert(each.ticket).second)
        holder_ = each.ticket;
    }
  }

  gate_changes next() {
    gate_changes changes;
    if (below(8) == 0) {
      const std::string& limit = pick(limits_);
      core::set_limit& number = changes.numbers.emplace_back(core::set_limit{limit, {}, {}});
      if (below(2) != 0) number.most = unit_of(limit) * (1 + below(6));
      if (below(2) == 0) number.key = core::key_of_gate(limit);
      changes.permit_changes.emplace_back(core::plan_again{limit});
      return changes;
    }
    if (below(8) == 0) {
      const test_group& group = pick(groups_);
      changes = group.opening(2);
      changes.staged = group.staging(make_messages(pick(queues_), 1 + below(2))).staged;
    }
    for (std::uint32_t left = 1 + below(5); left > 0; --left) add_to(changes);
    return changes;
  }

 private:
  template <class T>
  const T& pick(const std::vector<T>& from) {
    return from[below(from.size())];
  }
  std::string some_key() { return {static_cast<char>('a' + below(20))}; }
  const std::string& some_gate() { return below(2) == 0 ? pick(groups_).steps : pick(groups_).ends; }
  std::chrono::hours some_rest() { return std::chrono::hours(below(8) == 0 ? 1 + below(9) : 0); }
  /// Only the jobs of the first limit have no cost.
  [[nodiscard]] std::uint32_t unit_of(const std::string& limit) const { return limit == limits_.front() ? 1 : 10; }
  const std::string& new_job() { return jobs_.emplace_back(fresh_job()); }

  [[nodiscard]] std::string line() const { return core::line_gate(limits_.back(), 25, 7); }

  /// A job with two or three limits. Its ticket may have the permit of a line or a limit.
  core::parked_message with_variants() {
    core::parked_message p = wanting_permit(pick(queues_), limits_.front(), 1, new_job());
    if (!holder_.empty()) p.acquire.ticket = std::exchange(holder_, {});
    const auto headers = [&p](const texts& gates) {
      return std::vector<core::header>{
          {core::kHeaderPermit, core::permits_text({p.acquire.ticket, p.msg.queue, gates})}};
    };
    core::admission all;
    texts earlier{line()};
    for (std::size_t i = below(2); i < limits_.size(); ++i) {
      const std::string& gate = earlier.emplace_back(limits_[i]);
      const std::uint32_t most = unit_of(gate) * (1 + below(30));
      const core::permit_wait wait{1 + below(unit_of(gate))};
      all.limits.push_back({gate, most, wait, headers(below(2) == 0 ? earlier : texts{line(), gate})});
      tickets_.push_back({gate, p.acquire.ticket});
    }
    all.admitted = headers({earlier.begin() + 1, earlier.end()});
    p.variants = std::make_shared<const core::admission>(std::move(all));
    return p;
  }

  void add_to(gate_changes& changes) {
    const std::uint32_t what = below(40);
    if (what < 2) {
      const test_group& group = pick(groups_);
      changes.kept.push_back({group.steps, group.parent});
    } else if (what < 3) {
      changes.sealed.push_back(some_gate());
    } else if (what < 12) {
      changes.entries.push_back({some_gate(), some_key(), std::to_string(below(100)), below(3) == 0});
    } else if (what < 18) {
      core::gate_condition until{some_gate()};
      const std::string key = some_key();
      if (what < 14) until.what = core::signal_wait{key, key + "z"};
      if (what > 14) until.what = core::children_wait{1 + below(7)};
      const std::string job = below(3) == 0 ? some_job() : new_job();
      changes.parked.push_back(waiting_for(pick(queues_), until, job));
    } else if (what < 21) {
      changes.parked.push_back(with_variants());
    } else if (what < 28 || tickets_.empty()) {
      const std::string& queue = pick(queues_);
      const std::string limit = below(5) == 0 ? line() : pick(limits_);
      changes.parked.push_back(wanting_permit(queue, limit, unit_of(limit) * (1 + below(4)), new_job()));
      changes.parked.back().until.what = core::permit_wait{unit_of(limit) > 1 ? 1 + below(15) : 1,
                                                           static_cast<core::job_priority>(below(3)), what % 3 == 0};
      tickets_.push_back({limit, changes.parked.back().acquire.ticket});
    } else {
      const auto at = tickets_.begin() + below(std::min<std::size_t>(tickets_.size(), 4));
      std::vector<core::permit_change>& all = changes.permit_changes;
      const std::uint32_t most = unit_of(at->gate) * below(5);
      if (most != 0 && below(32) == 0)
        all.emplace_back(core::hold_gate{at->gate, most, std::chrono::hours(1 + below(9))});
      all.emplace_back(core::release_permit{at->gate, at->ticket, most, some_rest()});
      if (most != 0 && below(8) == 0) all.emplace_back(core::declare_limit{at->gate, 2 * most});
      if (below(5) != 0) tickets_.erase(at);
    }
  }

  std::mt19937 random_;
  const texts queues_;
  texts limits_;
  std::vector<test_group> groups_;
  std::string holder_;
  std::set<std::string> gone_on_;
  texts jobs_{fresh_job()};
  std::vector<core::release_permit> tickets_;
};

/// One text, for which GoogleTest prints the lines that differ.
std::string state_of(side& s, const texts& gates, const texts& queues) {
  texts lines;
  for (const core::gate_info& g : read_gates(s, {gates, {}, {}, {}, 1000, 1000})) {
    lines.push_back(testing::PrintToString(std::tuple(g.gate, g.job, g.owner, g.entries, g.failed, g.sealed, g.most,
                                                      g.children, g.held, g.waiting, g.waiting_since)));
    for (const core::permit_holder& h : g.holders)
      lines.push_back(g.gate + " " + h.ticket + " " + h.job + " " + h.queue);
  }
  std::sort(lines.begin(), lines.end());
  for (const std::string& queue : queues) {
    // As for `client::browse`, the store next to a broker lacks a queue until a job has waited for it.
    auto [then, answered] = s.once<core::message_page, core::maybe_failure>("the parked jobs");
    s.transport().index()->browse({queue, core::message_state::parked, {}, {}, 1000}, std::move(then));
    const auto [parked, why] = answered.get();
    EXPECT_TRUE(!why || why->code == errc::not_found);
    for (const core::browsed_message& p : parked.entries) {
      const core::unix_ms left = std::min(p.msg.due - core::wall_clock_now(), 2 * kOneDay);
      lines.push_back(p.msg.id + " at " + p.until.gate +
                      " for hours: " + std::to_string((left + kOneHour / 2) / kOneHour));
    }
  }
  std::string all;
  for (const std::string& line : lines) all.append(line).push_back('\n');
  return all;
}

std::vector<std::uint64_t> places_of(side& s, const std::string& job) {
  std::vector<std::uint64_t> places;
  for (const core::browsed_message& p : browse_parked(s, {}, job).entries) {
    if (p.jobs_before) places.insert(places.end(), {*p.jobs_before, p.cost_before});
  }
  return places;
}

class random_gates : public conformance {};

// `--gtest_repeat=100 --gtest_shuffle` tries other seeds.
TEST_P(random_gates, changes_give_the_same_gates_and_deliveries_as_on_memory) {
  const auto seed =
      GTEST_FLAG_GET(shuffle) ? static_cast<unsigned>(testing::UnitTest::GetInstance()->random_seed()) : 1;
  const std::unique_ptr<harness> memory = memory_kind().make();
  side expected(*memory);
  side s(broker());
  const texts queues{declared(s), declared(s, "purged")};
  for (const std::string& queue : queues) expected.must_declare(queue);
  consumer expected_deliveries(expected, queues[0], {1000});
  consumer deliveries(s, queues[0], {1000});
  random_changes random(seed, queues);
  const texts gates = random.all_gates();
  for (int i = 0; i < kChanges; ++i) {
    SCOPED_TRACE("seed " + std::to_string(seed) + ", change " + std::to_string(i));
    const std::uint32_t what = random.below(30);
    if (what == 0) {
      ASSERT_EQ(s.purge(queues[1]).first, expected.purge(queues[1]).first);
    } else if (what < 3) {
      core::cancellation job = cancellation_of(random.some_job());
      job.not_before = core::wall_clock_now();  // the store next to RabbitMQ takes this time, and removes old ones
      ASSERT_EQ(cancel_job(s, job), cancel_job(expected, job));
    } else if (what < 7) {
      const core::result_chunk result = random.some_result();
      for (side* each : {&s, &expected}) keep_results(*each, {result});
    } else {
      const gate_changes changes = random.next();
      const core::gate_answer got = change_gates(s, changes);
      const core::gate_answer wanted = change_gates(expected, changes);
      ASSERT_EQ(std::tie(got.earlier, got.opening, got.detail),
                std::tie(wanted.earlier, wanted.opening, wanted.detail));
    }
    ASSERT_EQ(state_of(s, gates, queues), state_of(expected, gates, queues)) << "after action " << what;
    std::set<std::string> holders;
    for (const core::gate_info& g : read_gates(expected, {gates, {}, {}, {}, 1000, 1000})) {
      for (const core::permit_holder& h : g.holders) {
        if (browse_parked(expected, {}, h.job).entries.empty()) holders.insert(h.ticket);
      }
    }
    random.go_on_with(holders);
    const std::string job = random.some_job();
    ASSERT_EQ(places_of(s, job), places_of(expected, job));
  }
  for (const std::string& gate : gates) EXPECT_EQ(entry_texts(s, {gate}), entry_texts(expected, {gate}));
  const std::uint64_t count = expected.must_stats(queues[0]).running.value_or(0);
  EXPECT_GT(count, 10u);
  EXPECT_EQ(ids_of(deliveries.next(count)), ids_of(expected_deliveries.next(count))) << "seed " << seed;
}

INSTANTIATE_TEST_SUITE_P(transports, random_gates,
                         testing::Values(sqlite_kind(), postgresql_kind(), rabbitmq_with_sqlite_kind()),
                         [](const testing::TestParamInfo<kind>& of) { return of.param.name; });

}  // namespace
}  // namespace leveret::conformance::gates_random_test
