/// Strict order: a job runs only while it has the *turn* of its key, which is the only permit of the key's gate.
/// See docs/adr/0058-gates.md.
///
/// The sender marks the message with `ask_for_turn`, and a store with gates parks it in the transaction that publishes
/// it. The turn is the first gate in kHeaderPermit, and each later message of the job takes it along.
#pragma once

#include <optional>
#include <string>

#include "gates/commands.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

/// The gate of the turn that a message has or waits for. Empty if its job is not in strict order.
[[nodiscard]] inline std::string turn_of(const message& m) {
  const std::optional<permits> held = permits_of(m);
  return held && is_turn_gate(held->gates.front()) ? held->gates.front() : std::string();
}

/// `m` has one job, and is about to be published to a `strict_queue`.
inline void ask_for_turn(message& m, const std::string& gate) {
  m.due = kNeverDue;
  m.headers.push_back({kHeaderPermit, permits_text({m.id, std::string(without_large(m.queue)), {gate}})});
}
[[nodiscard]] inline bool asks_for_turn(const message& m) {
  const std::optional<permits> held = m.due == kNeverDue ? permits_of(m) : std::nullopt;
  return held && held->ticket == m.id && is_turn_gate(held->gates.front());
}

}  // namespace leveret::core
