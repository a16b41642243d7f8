/// Maintenance of database files: check one, copy one, recover the content of a damaged one.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "transports/sqlite/file/disk_room.hpp"

namespace leveret::core::sqlite {

/// Called from time to time with the progress. An exception from it ends the work.
using progress_report = std::function<void(std::uint64_t done, std::uint64_t total)>;

struct file_state {
  std::uint64_t bytes = 0;
  /// What is damaged, in at most about 20 sentences. Empty if nothing was found.
  std::vector<std::string> damage;
  /// What may come from a power cut or from damage.
  std::vector<std::string> notes;
};

/// Looks for damage with SQLite's own check, compares every message with its place, and checks the counts. If no
/// process uses the file, it also checks the log's checksums. Reads the whole file, which other processes may use at
/// the same time. Blocks. `path` is resolved as by `prepare_file`.
[[nodiscard]] file_state examine(const std::string& path);

/// Copies the file as it is at one moment, while other processes continue to use it. In the copy, running messages are
/// waiting. Blocks. Throws storage_failed. `to` must not exist; it is complete or does not exist afterwards.
void back_up(const std::string& from, const std::string& to, const progress_report& progress);

/// The space that the file has left. Blocks. Throws storage_failed.
[[nodiscard]] disk_room room_of(const std::string& path);

/// Returns the file's free pages to the disk. Other processes may use the file, but cannot write meanwhile. Blocks.
/// Throws storage_failed.
void compact(const std::string& path);

/// A message whose place in a queue can be read, but not its content.
struct lost_message {
  std::string queue;
  std::string id;  ///< empty: unreadable too
};
struct recovered {
  std::uint64_t pages = 0;
  std::uint64_t unreadable_pages = 0;
  std::uint64_t waiting = 0;  ///< messages; the next two count some of them:
  std::uint64_t running = 0;  ///< running ones
  /// Messages without a readable place, which are now at the end of their queue and may have ended before.
  std::uint64_t unplaced = 0;
  std::uint64_t delayed = 0;
  std::uint64_t jobs = 0;  ///< in all these messages
  std::uint64_t dead = 0;
  std::uint64_t results = 0;
  std::uint64_t cancelled = 0;
  std::uint64_t lost_rows = 0;  ///< unreadable rows of any table that are not in `lost`
  std::vector<lost_message> lost;
  std::vector<std::string> damage;  ///< the places, in at most about 20 sentences
};

/// Saves everything readable from `from`, intact or damaged, to a new file `to`. `from` is only read, and no process
/// may have it open. Blocks. Throws storage_failed. `to` must not exist; it is complete or does not exist afterwards.
[[nodiscard]] recovered recover(const std::string& from, const std::string& to, const progress_report& progress);

}  // namespace leveret::core::sqlite
