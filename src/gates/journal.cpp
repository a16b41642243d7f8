#include "gates/journal.hpp"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "gates/names.hpp"

namespace leveret::core {

gate_row& keep_gate(gate_transaction& t, const kept_gate& kept) {
  gate_row& g = t.find_or_create(kept);
  if (g.owner.empty()) g.expires = std::max(g.expires, t.now + kept.keep.count());
  return g;
}

void seal_gate(gate_transaction& t, const std::string& name) {
  if (gate_row* const g = t.find(name)) g->sealed = true;
}

void finish_gate(gate_transaction& t, const std::string& name) {
  gate_row* const g = t.find(name);
  if (g != nullptr && g->owner.empty()) g->expires = t.now + kFinishedGateStays.count();
}

std::optional<std::string> put_entry(gate_transaction& t, const gate_entry& entry) {
  gate_row* const g = t.find(entry.gate);
  if (g == nullptr) return std::nullopt;
  if (t.rows.gates.add_entry(*g, entry, t.now)) {
    ++g->entries;
  } else {
    std::optional<gate_entry> earlier = t.rows.gates.find_entry(*g, entry.key);
    if (earlier && (!earlier->failed || g->sealed)) return std::move(earlier->value);
    t.rows.gates.replace_entry(*g, entry, t.now);
    --g->failed;
  }
  if (entry.failed) ++g->failed;
  t.filled.insert(entry.gate);
  return std::nullopt;
}

bool is_met(gate_transaction& t, const gate_condition& until) {
  if (const children_wait* const wait = until.children()) {
    const gate_row* const g = t.find(until.gate);
    return g == nullptr ? !group_of_gate(until.gate).empty() : static_cast<std::uint64_t>(g->entries) >= wait->count;
  }
  const signal_wait* const wait = until.signal();
  if (wait == nullptr || wait->from >= wait->to) return false;
  const gate_row* const g = t.find(until.gate);
  return g != nullptr && t.rows.gates.has_entry(*g, *wait);
}

void let_out_satisfied(gate_transaction& t, const std::string& gate) {
  for (parked_row& p : t.rows.parked.without_ticket(gate, t.now)) {
    if (p.is_delayed && is_met(t, p.until)) t.let_out(std::move(p));
  }
}

}  // namespace leveret::core
