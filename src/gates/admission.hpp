/// Gives a job the permits of several limits together. See docs/adr/0090-limits-that-combine.md.
///
/// A gate *has room* for a job whose ticket holds its permit. Otherwise no message may wait there, and the job's cost
/// must fit beside the permits that are held or still rest. The job gets the variant for the first gate without room,
/// and waits there. If all have room, it is admitted, and leaves immediately.
///
/// The ticket then gets the permits that the variant's header names, apart from the one that it waits for, and gives
/// back its others. This replaces each `release_permit` of that ticket in the same changes.
#pragma once

#include <vector>

#include "gates/transaction.hpp"

namespace leveret::core {

/// What is left to do after the admissions.
struct admitted_changes {
  std::vector<permit_change> permit_changes;
  std::vector<parked_message> parked;
};

/// Takes the permits for each message with an `admission` in turn, unless its job was cancelled. A later one sees where
/// earlier ones will wait, but no permit that these changes give back.
[[nodiscard]] admitted_changes admit(gate_transaction& t, const gate_changes& changes);

}  // namespace leveret::core
