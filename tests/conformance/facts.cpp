// Facts (small named values that all programs of a broker share) and leader election.
#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "conformance/fixture.hpp"

namespace leveret::conformance {
namespace {

using core::changed_facts;
using core::fact;
using core::maybe_failure;

using change = std::pair<std::string, std::optional<std::string>>;

maybe_failure set(side& s, const std::vector<change>& changes) {
  std::vector<fact> facts;
  for (const auto& [name, value] : changes) facts.push_back({name, value, 0});
  auto [then, answered] = s.once<maybe_failure>("set_facts");
  s.transport().facts().set_facts(std::move(facts), std::move(then));
  return std::get<0>(answered.get());
}

void must_set(side& s, const std::vector<change>& changes) {
  const maybe_failure why = set(s, changes);
  EXPECT_FALSE(why) << why->text;
}

/// Those of `with` in their names: tests may share a broker.
changed_facts read(side& s, std::int64_t after, const std::string& with) {
  auto [then, answered] = s.once<changed_facts, maybe_failure>("facts");
  s.transport().facts().read_facts(after, std::move(then));
  auto [found, why] = answered.get();
  EXPECT_FALSE(why) << why->text;
  std::vector<fact>& all = found.facts;
  all.erase(
      std::remove_if(all.begin(), all.end(), [&](const fact& f) { return f.name.find(with) == std::string::npos; }),
      all.end());
  return found;
}

std::vector<change> sorted(const changed_facts& found) {
  std::vector<change> out;
  for (const fact& f : found.facts) out.emplace_back(f.name, f.value);
  std::sort(out.begin(), out.end());
  return out;
}

bool leads(side& s, const std::string& role) {
  auto [then, answered] = s.once<bool, maybe_failure>("lead");
  s.transport().facts().lead(role, std::move(then));
  const auto [leads, why] = answered.get();
  EXPECT_FALSE(why) << why->text;
  return leads;
}

/// Asks as leaders do, until it leads.
void wait_leads(side& s, const std::string& role) {
  const auto until = s.soon();
  while (!leads(s, role)) {
    ASSERT_LT(s.loop().now(), until) << "nobody leads";
    std::this_thread::sleep_for(std::chrono::milliseconds(200));
  }
}

/// `leader` leads and `other` does not, whoever asks. A leader that is not asked for two seconds may be replaced: a
/// busy machine may need several tries to ask all within that time.
void expect_leads_alone(side& leader, side& other, const std::string& role) {
  constexpr std::chrono::milliseconds kStays{1500};
  for (const auto until = leader.soon(); leader.loop().now() < until;) {
    wait_leads(leader, role);
    const auto begin = leader.loop().now();
    if (!leads(leader, role)) continue;
    const bool both = leads(other, role);
    const bool still = leads(leader, role);
    if (leader.loop().now() - begin >= kStays) continue;
    EXPECT_FALSE(both);
    EXPECT_TRUE(still);
    return;
  }
  ADD_FAILURE() << "three questions never took less than " << kStays.count() << " ms";
}

TEST_P(conformance, facts_are_read_by_everybody_with_what_changed_since) {
  side writer(broker());
  side reader(broker());
  const std::string a = broker().unique("a");
  const std::string b = broker().unique("b") + "/ü";
  const std::string c = broker().unique("c");
  must_set(writer, {{a, std::string("1\0\n", 3)}, {b, ""}});
  const changed_facts first = read(reader, 0, "");
  EXPECT_TRUE(first.all);
  const changed_facts of_a = read(reader, 0, a);
  ASSERT_EQ(of_a.facts.size(), 1u);
  EXPECT_EQ(of_a.facts[0].value, std::string("1\0\n", 3));
  EXPECT_EQ(sorted(read(reader, 0, b)), (std::vector<change>{{b, ""}})) << "empty, not removed";

  const changed_facts before = read(reader, first.revision, "");
  EXPECT_FALSE(before.all);
  must_set(writer, {{a, std::nullopt}, {c, "3"}, {c, "4"}, {broker().unique("never"), std::nullopt}});
  // RabbitMQ's news take a moment to the others.
  changed_facts later = read(reader, before.revision, "");
  for (const auto until = reader.soon(); later.revision == before.revision && reader.loop().now() < until;) {
    later = read(reader, before.revision, "");
  }
  EXPECT_FALSE(later.all);
  EXPECT_GT(later.revision, before.revision);
  for (const change& one : {change{a, std::nullopt}, change{c, "4"}}) {
    const std::vector<change> all = sorted(later);
    EXPECT_EQ(std::count(all.begin(), all.end(), one), 1) << one.first;
  }
  EXPECT_TRUE(read(reader, 0, a).facts.empty()) << "removed";
}

TEST_P(conformance, who_wrote_a_fact_reads_it_and_the_last_write_counts) {
  side one(broker());
  side other(broker());
  const std::string name = broker().unique("x");
  for (int i = 0; i < 20; ++i) {
    side& s = i % 2 == 0 ? one : other;
    must_set(s, {{name, std::to_string(i)}});
    EXPECT_EQ(sorted(read(s, 0, name)), (std::vector<change>{{name, std::to_string(i)}}));
  }
}

TEST_P(conformance, facts_stay_when_all_have_gone) {
  const std::string name = broker().unique("x");
  std::int64_t revision = 0;
  {
    side s(broker());
    must_set(s, {{name, "1"}});
    revision = read(s, 0, name).revision;
  }
  side s(broker());
  EXPECT_EQ(sorted(read(s, 0, name)), (std::vector<change>{{name, "1"}}));
  EXPECT_TRUE(read(s, revision, name).facts.empty());
}

TEST_P(conformance, who_is_too_far_behind_reads_all_facts) {
  side s(broker());
  const std::string name = broker().unique("many");
  const std::string kept = broker().unique("kept");
  must_set(s, {{kept, "1"}});
  const std::int64_t old = read(s, 0, kept).revision;
  std::vector<change> changes;
  for (int i = 0; i < 3000; ++i) changes.emplace_back(name + "/" + std::to_string(i), "x");
  must_set(s, changes);
  const std::int64_t all_there = read(s, 0, name).revision;
  for (change& one : changes) one.second = std::nullopt;
  must_set(s, changes);
  const changed_facts after_all = read(s, all_there, name);
  EXPECT_TRUE(after_all.all ? after_all.facts.empty() : after_all.facts.size() == 3000u);
  const changed_facts since_old = read(s, old, "");
  const std::vector<change> found = sorted(since_old);
  if (since_old.all) {
    EXPECT_EQ(std::count(found.begin(), found.end(), change(kept, "1")), 1);
  }
  EXPECT_TRUE(read(s, 0, name).facts.empty());
  const changed_facts of_nowhere = read(s, since_old.revision + 1'000'000'000, kept);
  EXPECT_TRUE(of_nowhere.all) << "a revision of another broker";
  EXPECT_EQ(of_nowhere.facts.size(), 1u);
}

TEST_P(conformance, facts_without_a_name_or_too_large_are_refused_and_nothing_is_changed) {
  side s(broker());
  const std::string good = broker().unique("good");
  for (const change& bad : {change{"", "1"}, change{std::string(1001, 'x'), "1"},
                            change{broker().unique("large"), std::string((1u << 20) + 1, 'x')}}) {
    const maybe_failure why = set(s, {{good, "1"}, bad});
    ASSERT_TRUE(why);
    EXPECT_EQ(why->code, errc::invalid_argument) << why->text;
  }
  EXPECT_TRUE(read(s, 0, good).facts.empty());
}

TEST_P(conformance, one_leads_until_it_stops) {
  const std::string role = broker().unique("role");
  side one(broker());
  side other(broker());
  expect_leads_alone(one, other, role);
  wait_leads(other, broker().unique("another-role"));
  auto [then, answered] = one.once<maybe_failure>("stop_leading");
  one.transport().facts().stop_leading(role, std::move(then));
  EXPECT_FALSE(std::get<0>(answered.get()));
  expect_leads_alone(other, one, role);
  other.close();
  wait_leads(one, role);
}

TEST_P(conformance, a_leader_that_stops_asking_is_replaced) {
  const std::string role = broker().unique("role");
  side one(broker());
  side other(broker());
  wait_leads(one, role);
  expect_leads_alone(other, one, role);
}

}  // namespace
}  // namespace leveret::conformance
