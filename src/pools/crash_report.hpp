/// Reads what a child's crash handler has recorded, in the worker process.
#pragma once

#include <vector>

#include "pools/child_processes.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

struct crashed_thread {
  packed_line line = 0;  ///< what it ran; 0: nothing, or it is not a thread of the pool
  child_end end;         ///< with its own signal, because that of another thread may have ended the process
};

/// The threads that have crashed in a child that has ended. Clears the records for the next child. It reads symbol
/// tables from the disk, once for each address.
[[nodiscard]] std::vector<crashed_thread> take_crashes(const shared_state& state, const child_end& end);

}  // namespace leveret::core
