/// Calls for tests of gates, which wait for their answers, and the values that these tests need.
#pragma once

#include <gtest/gtest.h>

#include <chrono>
#include <string>
#include <utility>
#include <vector>

#include "conformance/side.hpp"
#include "message/ids.hpp"

namespace leveret::conformance {

inline constexpr core::unix_ms kOneHour = 3'600'000;
inline constexpr core::unix_ms kOneDay = 24 * kOneHour;

using texts = std::vector<std::string>;

/// An id that no other test uses, where the store is shared.
inline std::string fresh_id() { return make_message("", "").id; }
inline std::string fresh_job() { return core::make_job_id(fresh_id(), 1); }

/// Calls a function of a part that answers with a `T`, and expects no failure.
template <class T, class Part, class Argument>
T must_call(side& s, Part& part, void (Part::*call)(Argument, core::transport::reply<T>), Argument argument) {
  auto [then, answered] = s.once<T, core::maybe_failure>("a call about gates");
  (part.*call)(std::move(argument), std::move(then));
  auto [value, why] = answered.get();
  EXPECT_FALSE(why) << why->text;
  return value;
}

inline core::gate_answer change_gates(side& s, core::gate_changes changes) {
  return must_call(s, *s.transport().gates(), &core::parts::gate_store::change_gates, std::move(changes));
}

/// Makes changes of one kind: `change_gates(s, &gate_changes::sealed, {gate})`.
template <class T>
core::gate_answer change_gates(side& s, std::vector<T> core::gate_changes::* member, std::vector<T> values) {
  core::gate_changes changes;
  changes.*member = std::move(values);
  return change_gates(s, std::move(changes));
}

inline void park(side& s, std::vector<core::parked_message> parked) {
  change_gates(s, &core::gate_changes::parked, std::move(parked));
}

inline core::gate_answer put_entries(side& s, std::vector<core::gate_entry> entries) {
  return change_gates(s, &core::gate_changes::entries, std::move(entries));
}

inline void give_back(side& s, const std::vector<core::release_permit>& returned) {
  change_gates(s, &core::gate_changes::permit_changes, {returned.begin(), returned.end()});
}

/// Creates the gate for the steps of a job.
inline std::string kept_steps(side& s, const std::string& job = fresh_job()) {
  const std::string gate = core::steps_gate(job, 0);
  change_gates(s, &core::gate_changes::kept, {{gate, job}});
  return gate;
}

inline std::vector<core::gate_info> read_gates(side& s, core::gate_query query) {
  return must_call(s, *s.transport().gates(), &core::parts::gate_store::read_gates, std::move(query));
}

inline texts gate_names(side& s, core::gate_query query) {
  texts names;
  for (const core::gate_info& info : read_gates(s, std::move(query))) names.push_back(info.gate);
  return names;
}

/// Has no name if the gate does not exist.
inline core::gate_info gate_named(side& s, const std::string& name) {
  core::gate_query query{{name}};
  query.holders = 1000;
  const std::vector<core::gate_info> found = read_gates(s, query);
  return found.empty() ? core::gate_info{} : found.front();
}

inline core::entry_page read_entries(side& s, core::entry_query query) {
  return must_call(s, *s.transport().gates(), &core::parts::gate_store::read_entries, std::move(query));
}

/// `key=value`, with `!` behind a failed one.
inline texts entry_texts(side& s, core::entry_query query) {
  texts all;
  for (const core::gate_entry& e : read_entries(s, std::move(query)).entries) {
    all.push_back(e.key + "=" + e.value + (e.failed ? "!" : ""));
  }
  return all;
}

inline core::message_page browse_parked(side& s, const std::string& queue, const std::string& job = {},
                                        const std::string& cursor = {}, std::size_t limit = 1000) {
  return must_call(s, *s.transport().index(), &core::parts::message_index::browse,
                   core::browse_query{queue, core::message_state::parked, job, cursor, limit});
}

inline texts browsed_ids(const core::message_page& page) {
  texts ids;
  for (const core::browsed_message& each : page.entries) ids.push_back(each.msg.id);
  return ids;
}

inline texts parked_ids(side& s, const std::string& queue) { return browsed_ids(browse_parked(s, queue)); }

inline texts message_ids(const std::vector<core::parked_message>& parked) {
  texts ids;
  for (const core::parked_message& p : parked) ids.push_back(p.msg.id);
  return ids;
}

/// A job that waits for `until`, at most for a day.
inline core::parked_message waiting_for(const std::string& queue, core::gate_condition until,
                                        const std::string& job = fresh_job()) {
  core::parked_message p{make_message(queue, R"({"task":"work","id":")" + job + "\"}\n"), job, 0, std::move(until)};
  p.msg.due = core::wall_clock_now() + kOneDay;
  return p;
}

inline std::string fresh_limit() { return "limit " + fresh_id() + "\t0\t\t"; }

/// A job that waits for one of `most` permits.
inline core::parked_message wanting_permit(const std::string& queue, const std::string& gate, std::uint32_t most,
                                           const std::string& job = fresh_job()) {
  core::parked_message p = waiting_for(queue, {gate, core::permit_wait{}}, job);
  p.msg.due = core::kNeverDue;
  p.acquire = {p.msg.id, most};
  p.msg.headers.push_back({core::kHeaderPermit, core::permits_text({p.acquire.ticket, queue, {gate}})});
  return p;
}

inline std::vector<core::parked_message> wanting_permits(std::size_t count, const std::string& queue,
                                                         const std::string& gate, std::uint32_t most) {
  std::vector<core::parked_message> all;
  while (all.size() < count) all.push_back(wanting_permit(queue, gate, most));
  return all;
}

inline core::cancellation cancellation_of(const std::string& job) {
  return {job, job.substr(0, job.rfind('/')), 1, "{\"line\":1,\"state\":\"cancelled\"}\n"};
}

inline core::cancel_outcome cancel_job(side& s, const core::cancellation& job) {
  return must_call(s, s.transport().control(), &core::parts::control::cancel, std::vector<core::cancellation>{job})
      .at(0);
}

inline void keep_results(side& s, std::vector<core::result_chunk> results) {
  auto [then, answered] = s.once<core::maybe_failure>("keep_results");
  s.transport().results()->keep_results(std::move(results), std::move(then));
  const auto [why] = answered.get();
  EXPECT_FALSE(why) << why->text;
}

/// A group of children of a new job.
struct test_group {
  std::string parent = fresh_job();
  std::string steps = core::steps_gate(parent, 0);
  std::string name = fresh_id();
  std::string ends = core::ends_gate(name);

  [[nodiscard]] core::gate_changes staging(const std::vector<core::message>& messages) const {
    core::gate_changes changes;
    for (const core::message& m : messages) changes.staged.push_back({name, changes.staged.size(), m});
    return changes;
  }
  [[nodiscard]] core::gate_changes opening(std::uint32_t messages) const {
    core::gate_changes changes;
    changes.kept = {{steps, parent}};
    changes.opening = core::group_opening{name, messages, messages, {steps, "start", name}, {ends, parent, steps}};
    return changes;
  }
};

/// Stops the wall clock of this process.
class moved_clock {
 public:
  moved_clock() { core::stopped_wall_clock() = core::wall_clock_now(); }
  ~moved_clock() { core::stopped_wall_clock() = 0; }
  moved_clock(const moved_clock&) = delete;
  moved_clock& operator=(const moved_clock&) = delete;
  static void advance(core::unix_ms by) { core::stopped_wall_clock() += by; }
};

}  // namespace leveret::conformance
