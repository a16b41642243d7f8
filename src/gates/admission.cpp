#include "gates/admission.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <set>
#include <string>
#include <utility>
#include <variant>

#include "gates/permits.hpp"

namespace leveret::core {
namespace {

std::set<std::string> gates_in(const std::vector<header>& headers) {
  message m;
  m.headers = headers;
  const permits named = permits_of(m).value_or(permits{});
  return {named.gates.begin(), named.gates.end()};
}

class admissions {
 public:
  explicit admissions(gate_transaction& t) : t_(t) {}

  /// Returns the variant to park.
  parked_message choose(const parked_message& one) {
    const std::vector<limit_variant>& limits = one.variants->limits;
    const std::string& ticket = one.acquire.ticket;
    const std::set<std::string> has = held_gates(*one.variants, ticket);
    std::vector<std::int64_t> costs;
    for (const limit_variant& limit : limits) {
      const std::int64_t cost = has.count(limit.gate) != 0 ? 1 : cost_if_room(limit);
      if (cost == 0) break;
      costs.push_back(cost);
    }
    parked_message chosen = variant_of(one, costs.size());
    const std::set<std::string> keeps = gates_in(chosen.msg.headers);
    for (std::size_t i = 0; i < costs.size(); ++i) {
      if (has.count(limits[i].gate) == 0 && keeps.count(limits[i].gate) != 0) take(limits[i], costs[i], one);
    }
    for (const std::string& gate : has) {
      if (keeps.count(gate) == 0) released_.push_back({gate, ticket});
    }
    will_wait_.insert(chosen.until.gate);
    tickets_.insert(ticket);
    return chosen;
  }

  [[nodiscard]] std::vector<permit_change> with_releases(std::vector<permit_change> changes) const {
    const auto is_replaced = [this](const permit_change& change) {
      const auto* const release = std::get_if<release_permit>(&change);
      return release != nullptr && tickets_.count(release->ticket) != 0;
    };
    changes.erase(std::remove_if(changes.begin(), changes.end(), is_replaced), changes.end());
    changes.insert(changes.end(), released_.begin(), released_.end());
    return changes;
  }

 private:
  static parked_message variant_of(const parked_message& one, std::size_t index) {
    parked_message chosen{one.msg, one.job, one.since, {}};
    if (index == one.variants->limits.size()) {
      chosen.msg.headers = one.variants->admitted;
      chosen.msg.due = 0;
      return chosen;
    }
    const limit_variant& full = one.variants->limits[index];
    chosen.msg.headers = full.headers;
    chosen.until = {full.gate, full.wait};
    chosen.acquire = {one.acquire.ticket, full.most};
    return chosen;
  }

  std::set<std::string> held_gates(const admission& variants, const std::string& ticket) {
    std::set<std::string> all = gates_in(variants.limits.front().headers);  // with its lines
    for (const limit_variant& limit : variants.limits) all.insert(limit.gate);
    std::set<std::string> has;
    for (const std::string& name : all) {
      const gate_row* const g = t_.find(name);
      if (g != nullptr && g->held > 0 && t_.rows.permits.held_by(*g, ticket)) has.insert(name);
    }
    return has;
  }

  /// How many permits the job would take. 0 if the gate has no room.
  std::int64_t cost_if_room(const limit_variant& limit) {
    gate_row* const stored = t_.find(limit.gate);
    if (will_wait_.count(limit.gate) != 0 || (stored != nullptr && stored->waiting > 0)) return 0;
    if (stored != nullptr && stored->resting > 0) drop_ended_rests(*stored);
    gate_row g = stored != nullptr ? *stored : gate_row{0, limit.gate, {}, {}};
    g.most = limit.most;
    const std::int64_t allowed = most_of(t_, g);
    const std::int64_t cost = std::min<std::int64_t>(limit.wait.cost, allowed);
    return g.held + g.resting + cost <= allowed ? cost : 0;
  }

  void drop_ended_rests(gate_row& g) {
    std::vector<permit_row> ended;
    t_.rows.permits.each_rest(g, {}, [&](const permit_row& rest) {
      if (rest.rests_until <= t_.now) ended.push_back(rest);
      return rest.rests_until <= t_.now;
    });
    for (const permit_row& rest : ended) {
      t_.rows.permits.drop(g, rest);
      g.resting -= rest.count;
    }
  }

  void take(const limit_variant& limit, std::int64_t cost, const parked_message& one) {
    gate_row& g = t_.find_or_create({limit.gate, {}});
    g.most = limit.most;
    g.expires = 0;
    if (t_.rows.permits.add(g, {0, cost, 0, {one.acquire.ticket, one.job, one.msg.queue, t_.now}})) g.held += cost;
  }

  gate_transaction& t_;
  std::set<std::string> will_wait_;  // gates
  std::set<std::string> tickets_;
  std::vector<release_permit> released_;
};

}  // namespace

admitted_changes admit(gate_transaction& t, const gate_changes& changes) {
  admissions all(t);
  admitted_changes left;
  for (const parked_message& one : changes.parked) {
    const bool chooses = one.variants && !t.rows.parked.was_cancelled(one.job, one.since);
    left.parked.push_back(chooses ? all.choose(one) : one);
  }
  left.permit_changes = all.with_releases(changes.permit_changes);
  return left;
}

}  // namespace leveret::core
