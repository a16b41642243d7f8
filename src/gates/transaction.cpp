#include "gates/transaction.hpp"

#include <cstdint>
#include <utility>

#include "gates/names.hpp"

namespace leveret::core {

gate_row* gate_transaction::find(const std::string& name) {
  const auto [at, is_new] = gates_.try_emplace(name);
  std::optional<gate_row>& g = at->second;
  if (is_new) g = rows.gates.find(name);
  return g ? &*g : nullptr;
}

gate_row& gate_transaction::find_or_create(const kept_gate& kept) {
  if (gate_row* const g = find(kept.gate)) return *g;
  return gates_[kept.gate].emplace(gate_row{rows.gates.create(kept.gate), kept.gate, kept.job, kept.owner});
}

std::optional<gate_row> gate_transaction::peek(const std::string& name) const {
  const auto known = gates_.find(name);
  return known == gates_.end() ? rows.gates.find(name) : known->second;
}

void gate_transaction::remove(const parked_row& p) {
  if (gate_row* const g = p.waits_for_permit() ? find(p.until.gate) : nullptr) {
    --g->waiting;
    limits.insert(g->name);
  }
  rows.parked.drop(p);
}

void gate_transaction::let_out(parked_row p) {
  remove(p);
  leaving.push_back(std::move(p));
}

void gate_transaction::write() {
  std::map<std::int64_t, const parked_row*> in_order;
  for (const parked_row& p : leaving) in_order.emplace(p.msg, &p);
  for (const auto& [msg, p] : in_order) rows.parked.make_ready(*p, now);
  for (const auto& [name, g] : gates_) {
    if (g) is_unused(*g) ? rows.gates.drop(*g) : rows.gates.save(*g);
  }
  rows.parked.flush();
}

bool gate_transaction::is_unused(const gate_row& g) const {
  if (limits.count(g.name) != 0) return g.held <= 0 && g.resting <= 0 && g.waiting <= 0;
  return g.entries <= 0 && kind_of_gate(g.name) == gate_kind::numbers;
}

}  // namespace leveret::core
