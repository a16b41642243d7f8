/// Where a store enters the rules of gates.
#pragma once

#include <vector>

#include "gates/transaction.hpp"

namespace leveret::core {

/// Makes the changes in their order, and calls `finish_changes`.
gate_answer apply_changes(gate_transaction& t, const gate_changes& changes);
/// Gives back the permits of `removed` messages, lets out all messages that may leave, and writes the gates.
void finish_changes(gate_transaction& t, const std::vector<permits>& removed = {});

}  // namespace leveret::core
