// The part of client.hpp that reads and changes gates.
#include <algorithm>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "gates/stored_form.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kTimeDigits = 15;

parts::gate_store& gates_of(transport& t, const char* doing) {
  if (t.gates() != nullptr) return *t.gates();
  throw unsupported(keeps_no_gates(t.where_broker(), doing).text);
}

/// Every change of gates may be repeated.
template <class State, class GivesUp>
gate_answer change_through_outage(State& s, const gate_changes& changes, const GivesUp& gives_up) {
  const client::clock::time_point deadline = s.publish_deadline();
  for (;;) {
    try {
      return s.template wait_for<gate_answer>([&](transport& t, const auto& then) {
        gates_of(t, "keep steps, children or messages for a job").change_gates(changes, then);
      });
    } catch (const broker_unavailable&) {
      if (client::clock::now() >= deadline || gives_up()) throw;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
}

}  // namespace

gate_answer client::change_gates(const gate_changes& changes) {
  // A refused password may be accepted again, and a step whose result is not stored would have to run again.
  return change_through_outage(*state_, changes, [] { return false; });
}

std::vector<gate_info> client::read_gates(const gate_query& query) {
  return state_->wait_for<std::vector<gate_info>>(
      [&](transport& t, const auto& then) { gates_of(t, "read steps, children or limits").read_gates(query, then); });
}

entry_page client::read_entries(const entry_query& query) {
  return state_->wait_for<entry_page>(
      [&](transport& t, const auto& then) { gates_of(t, "read steps or children").read_entries(query, then); });
}

void client::tell(const std::string& job_id, const std::string& name, std::string value) {
  std::string_view root;
  std::uint32_t line = 0;
  if (!split_job_id(job_id, root, line)) {
    throw std::invalid_argument("cannot tell \"" + job_id + "\": that is not a job id (<message id>/<line>)");
  }
  std::string time = is_unique_id(root) ? "0" : std::to_string(state_->time_for_chosen({std::string(root)}));
  time.insert(0, kTimeDigits - std::min(time.size(), kTimeDigits), '0');
  gate_changes changes;
  changes.kept.push_back({told_gate(job_id), job_id});
  gate_entry& entry = changes.entries.emplace_back(gate_entry{told_gate(job_id), name + '\n' + time, std::move(value)});
  const auto is_locked_out = [this] { return state_->broker->how_it_is().is_password_refused; };
  // Another value goes behind the earlier ones. The job takes it if those do not have the type that it asks for.
  for (;;) {
    const std::optional<std::string> earlier = change_through_outage(*state_, changes, is_locked_out).earlier.at(0);
    if (!earlier || *earlier == entry.value) break;
    entry.key.append(" ").append(std::to_string(wall_clock_now()));
  }
  // So that a job that gets the id next, from any program, does not take the value for its own.
  if (!is_unique_id(root)) std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

}  // namespace leveret::core
