/// How much space a database has left on its disk, and who may use it.
///
/// Ending a job needs space in the log, and the log can be emptied only if the file can grow by the log's content. So
/// writers stop one after another as the disk fills. The unit is the size of the log at a checkpoint:
///
///     4 logs are left   jobs that return nothing get no record
///     2                 sends are refused
///     1                 jobs whose end needs more space than their message wait. The rest is for what removes data
#pragma once

#include <algorithm>
#include <cstdint>
#include <string>

#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite {

/// What a message, a result or a dead job needs besides its data, roughly.
inline constexpr std::uint64_t kRowBytes = 200;

/// All numbers are bytes.
struct disk_room {
  std::int64_t log = 0;
  std::int64_t log_file = 0;    ///< its size now
  std::int64_t free = 0;        ///< on the disk, after the file and the log have grown. May be negative
  std::int64_t free_pages = 0;  ///< in the file. The log cannot use them

  [[nodiscard]] bool is_nearly_full() const noexcept { return free < 4 * log; }
  [[nodiscard]] bool has_long_log() const noexcept { return log_file > 2 * log; }
  [[nodiscard]] bool has_room_for_records() const noexcept { return free + free_pages >= 4 * log; }
  [[nodiscard]] std::uint64_t for_sends() const noexcept { return free < 0 ? 0 : beyond(2); }
  [[nodiscard]] std::uint64_t for_settlements() const noexcept { return beyond(1); }
  /// How many jobs one transaction may remove, if it would like to remove `wanted`. Each may change several pages.
  [[nodiscard]] std::size_t jobs_in_a_step(std::size_t wanted) const noexcept {
    return is_nearly_full() ? std::min(wanted, static_cast<std::size_t>(1 + (log >> 16))) : wanted;
  }

 private:
  [[nodiscard]] std::uint64_t beyond(std::int64_t logs) const noexcept {
    return static_cast<std::uint64_t>(std::max<std::int64_t>(free + free_pages - logs * log, 0));
  }
};

/// Includes the changes of a running transaction, but not what it will write to the log. Costs some system calls. If
/// the system does not give the free space, that is very large. `log`: that of an earlier answer, or 0. Throws
/// database_error.
[[nodiscard]] disk_room measure_room(connection& db, const std::string& path, std::int64_t log = 0);

}  // namespace leveret::core::sqlite
