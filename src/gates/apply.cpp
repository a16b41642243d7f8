#include "gates/apply.hpp"

#include <algorithm>
#include <string>

#include "gates/admission.hpp"
#include "gates/children.hpp"
#include "gates/journal.hpp"
#include "gates/parking.hpp"
#include "gates/permits.hpp"

namespace leveret::core {

gate_answer apply_changes(gate_transaction& t, const gate_changes& changes) {
  gate_answer answer;
  for (const kept_gate& kept : changes.kept) keep_gate(t, kept);
  for (const gate_entry& entry : changes.entries) answer.earlier.push_back(put_entry(t, entry));
  for (const std::string& name : changes.sealed) seal_gate(t, name);
  for (const std::string& name : changes.finished) finish_gate(t, name);
  for (const staged_message& one : changes.staged) stage_children(t, one);
  if (changes.opening) open_group(t, *changes.opening, answer);
  for (const set_limit& number : changes.numbers) set_number(t, number);
  const auto move_messages = [&t](const auto& left) {
    for (const permit_change& change : left.permit_changes) change_permits(t, change);
    for (const parked_message& one : left.parked) park_message(t, one);
  };
  const auto has_variants = [](const parked_message& one) { return one.variants != nullptr; };
  if (std::any_of(changes.parked.begin(), changes.parked.end(), has_variants)) {
    move_messages(admit(t, changes));
  } else {
    move_messages(changes);
  }
  finish_changes(t);
  return answer;
}

void finish_changes(gate_transaction& t, const std::vector<permits>& removed) {
  for (const permits& held : removed) release_all(t, held);
  for (const std::string& name : t.filled) let_out_satisfied(t, name);
  for (const std::string& name : t.limits) {
    if (gate_row* const g = t.find(name)) hand_out_permits(t, *g);
  }
  t.write();
}

}  // namespace leveret::core
