/// The rules by which a group of children is let out, all or none. commands.hpp describes each change.
#pragma once

#include "gates/transaction.hpp"

namespace leveret::core {

void stage_children(gate_transaction& t, const staged_message& one);
/// Sets `opening` and `detail` of the answer.
void open_group(gate_transaction& t, const group_opening& opening, gate_answer& answer);

}  // namespace leveret::core
