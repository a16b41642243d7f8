/// The rules of permits. commands.hpp describes each change.
///
/// A permit is held by a ticket, or it rests until some time. A gate lets out the oldest message that is `ahead`, or
/// else the oldest one of the priority that `permit_order` chooses, again and again:
///
///  1. If there are more than `most` permits, it ignores so many resting ones, those whose rests end first. They stay
///     until then, because a worker of another version may raise `most` again.
///  2. The message takes the resting permit whose rest ends first, if that time has come;
///  3. else a new permit, if there are fewer than `most`;
///  4. else that resting permit. It is due when the rest ends, and counts as parked until then.
///  5. If no permit rests, it stays.
///
/// A message with a `cost` takes so many permits in this way, at most `most`: all of them, or none. No other message
/// leaves while it stays. Permits that were taken together are given back together, and count as one in step 1.
///
/// A permit that is given back, and whose rest is over, is removed. The gate stays as long as a permit is held or
/// rests, or a message waits for one. `purge` gives back the permits of the messages that it removes.
#pragma once

#include <cstdint>

#include "gates/transaction.hpp"

namespace leveret::core {

/// The number of permits that applies: the one that was set, or else the declared one.
[[nodiscard]] std::int64_t most_of(const gate_transaction& t, const gate_row& g);
void set_number(gate_transaction& t, const set_limit& number);

void change_permits(gate_transaction& t, const permit_change& change);
/// Gives back the permits of a message that was removed.
void release_all(gate_transaction& t, const permits& held);

/// Gives permits to waiting messages, as long as there are some. Sets the gate's lifetime.
void hand_out_permits(gate_transaction& t, gate_row& g);

}  // namespace leveret::core
