#include "worker/limits/dropped_limits.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

#include "gates/names.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::minutes kLookForDroppedLimits{1};
/// Of each key. Further permits hold up no job once the limit is lifted, and return when their jobs run.
constexpr std::size_t kPermitsFreed = 1000;
/// A rate has a gate for each key that was used within its span, most of them without jobs.
constexpr std::size_t kUnusedGatesAtOnce = 100;
constexpr std::size_t kRaisedGatesAtOnce = 200;

bool is_rate(const std::string& gate) { return read_limit_name(gate).per.count() != 0; }

}  // namespace

void dropped_limits::follow() {
  ++looks_;
  if (!stopped_) look([this] { events_.after(kLookForDroppedLimits, [this] { follow(); }); });
}

void dropped_limits::look(const std::function<void()>& then) {
  const auto has_had_limits = [this](const std::string& queue) {
    const std::string name = std::string(kPriorityFact) + queue;
    return facts_.has_fact(permit_queue(name)) || facts_.has_fact(permit_queue(high_queue(name))) ||
           facts_.has_fact(strict_queue(name));
  };
  const bool has_store = broker_.gates() != nullptr && broker_.index() != nullptr;
  if (!has_store || std::none_of(queues_.begin(), queues_.end(), has_had_limits)) return then();
  look_behind({}, then);
}

void dropped_limits::look_behind(const std::string& name, const std::function<void()>& then, std::size_t gates) {
  if (stopped_) return then();
  const auto on_gate = [this, then](const std::vector<gate_info>& found, const maybe_failure&) {
    if (found.empty() || stopped_) return then();
    const auto is_used = [](const gate_info& each) { return each.held > 0; };
    check(*std::find_if(found.begin(), found.end() - 1, is_used), then);
  };
  broker_.gates()->read_gates({{}, {}, gates_of_kind(gate_kind::limit), name, gates, kPermitsFreed}, on_gate);
}

void dropped_limits::warn_of_rate(const gate_info& gate) {
  named_.insert(behind_limit(gate.gate));
  const std::string name = read_limit_name(gate.gate).name;
  log_.log(LEVERET_WARNING, "former_rate", gate.holders.front().job,
           "jobs wait for a rate that their task does not have here; if it was removed or changed, let them go: "
           "leveret limits release --name " +
               name);
}

void dropped_limits::raise_numbers(const std::string& limit, const std::string& after,
                                   const std::function<void()>& then) {
  if (stopped_) return then();
  const auto on_gates = [this, limit, then](const std::vector<gate_info>& found, const maybe_failure&) {
    if (found.empty() || stopped_) return look_behind(behind_limit(limit), then);
    const std::uint32_t most = limits_.most_of(limit);
    gate_changes raised;
    for (const gate_info& each : found) {
      if (each.most >= most) continue;
      raised.permit_changes.emplace_back(declare_limit{each.gate, most});
      raised.permit_changes.emplace_back(plan_again{each.gate});
    }
    const auto go_on = [this, limit, last = found.back().gate, then](const auto&...) {
      raise_numbers(limit, last, then);
    };
    raised.permit_changes.empty() ? go_on() : broker_.gates()->change_gates(std::move(raised), go_on);
  };
  broker_.gates()->read_gates({{}, {}, limit, after, kRaisedGatesAtOnce, 0, gate_choice::waiting}, on_gates);
}

// The limit may be another application's. Only the task of a job with its permit tells.
void dropped_limits::check(const gate_info& gate, const std::function<void()>& then) {
  // Ever more rarely: a limit may have many keys, and only workers with the former code set the former number again.
  const bool is_power_of_two = (looks_ & (looks_ - 1)) == 0;
  if (is_power_of_two && limits_.declares(gate.gate))
    return raise_numbers(std::string(limit_of_gate(gate.gate)), {}, then);
  const bool may_hold_up =
      is_rate(gate.gate) ? named_.count(behind_limit(gate.gate)) == 0 : read_limit_name(gate.gate).until_end;
  if (!may_hold_up || limits_.declares(gate.gate)) return look_behind(behind_limit(gate.gate), then);
  if (gate.holders.empty()) return look_behind(gate.gate, then, kUnusedGatesAtOnce);
  const permit_holder& oldest = gate.holders.front();
  if (std::find(queues_.begin(), queues_.end(), base_queue(oldest.queue)) == queues_.end()) {
    return look_behind(behind_limit(gate.gate), then);
  }
  const auto on_message = [this, gate, then](const message_page& parked, const maybe_failure&) {
    if (parked.entries.empty() || stopped_) return look_behind(gate.gate, then);  // it lifts the limit when it runs
    if (limits_.task_of(parked.entries.front().msg, returner_) == nullptr) {
      return look_behind(behind_limit(gate.gate), then);
    }
    if (is_rate(gate.gate)) {
      warn_of_rate(gate);
      return look_behind(behind_limit(gate.gate), then);
    }
    gate_changes lifted;
    for (const permit_holder& each : gate.holders)
      lifted.permit_changes.emplace_back(release_permit{gate.gate, each.ticket, kNoLimit});
    broker_.gates()->change_gates(std::move(lifted),
                                  [this, name = gate.gate, then](const auto&...) { look_behind(name, then); });
  };
  broker_.index()->browse({{}, message_state::parked, oldest.job, {}, 1, false}, on_message);
}

}  // namespace leveret::core
