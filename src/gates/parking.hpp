/// The rules by which a message joins a gate, and leaves it when its job is cancelled: see `parked_message`.
#pragma once

#include <optional>
#include <string>

#include "gates/transaction.hpp"

namespace leveret::core {

void park_message(gate_transaction& t, const parked_message& one);
/// Lets out a job that was cancelled at `time`. Returns its last row if it was parked.
/// With `awaits_turn`, a job that waits for its turn stays, because a worker may have to run its undo.
[[nodiscard]] std::optional<parked_row> let_out_cancelled(gate_transaction& t, const std::string& job, unix_ms time,
                                                          bool awaits_turn);

}  // namespace leveret::core
