/// The byte ranges that SQLite locks. The formats of the database file and the WAL index define them.
#pragma once

#include <sys/types.h>

namespace leveret::core::sqlite {

inline constexpr off_t kSharedFirst = 0x40000002;  ///< of the database: locked by every process that uses it
inline constexpr off_t kSharedSize = 510;
inline constexpr off_t kIndexLocks = 120;    ///< of the WAL index: locks for writing, checkpoints, recovery and reading
inline constexpr off_t kSomebodyHere = 128;  ///< of the WAL index: held as long as a process has it open

}  // namespace leveret::core::sqlite
