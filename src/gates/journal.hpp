/// The rules of entries, and of the lifetimes of their gates. commands.hpp describes each change.
#pragma once

#include <optional>
#include <string>

#include "gates/transaction.hpp"

namespace leveret::core {

gate_row& keep_gate(gate_transaction& t, const kept_gate& kept);
void seal_gate(gate_transaction& t, const std::string& name);
void finish_gate(gate_transaction& t, const std::string& name);

/// Returns the value that is there instead, if an earlier one has won.
std::optional<std::string> put_entry(gate_transaction& t, const gate_entry& entry);
/// Whether the gate has the entries that a message waits for. False for a wait that no entry ends.
[[nodiscard]] bool is_met(gate_transaction& t, const gate_condition& until);
/// Lets out the messages whose entries have come.
void let_out_satisfied(gate_transaction& t, const std::string& gate);

}  // namespace leveret::core
