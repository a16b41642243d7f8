/// Where a database file is, and whether it may be there.
///
/// A URL is `sqlite:///relative/path.db` or `sqlite:////absolute/path.db`, percent-encoded. It has one optional query
/// parameter, `durability=full|normal`.
///
/// These are refused with a clear error before SQLite opens the file:
///  - a file system on a network or shared by virtual machines, because SQLite's write-ahead log needs memory that all
///    processes share. Of the file systems that are programs (FUSE), only known ones are accepted
///  - a database file that is itself a mount (a bind mount of a single file): each mount would get its own log, and
///    commits would disappear
///  - a directory, a special file, a dangling symbolic link, a missing parent directory, and a file or directory that
///    this process may not write
///
/// The functions here never open an existing database file: closing any descriptor of it would drop the locks that
/// SQLite has on it in this process.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace leveret::core::sqlite {

enum class durability { full, normal };

struct location {
  std::string path;  ///< absolute, symbolic links resolved
  durability how = durability::full;
};

/// Identifies the file behind a path, to detect that an open file was replaced.
struct file_identity {
  std::uint64_t device = 0;
  std::uint64_t inode = 0;
  [[nodiscard]] bool operator==(const file_identity& other) const {
    return device == other.device && inode == other.inode;
  }
};
/// Returns false if there is no such file.
[[nodiscard]] bool identify(const std::string& path, file_identity& out);

/// Throws storage_failed for a file that cannot be opened.
[[noreturn]] void cannot_open(const std::string& path, const std::string& why);

/// Throws std::invalid_argument for any other URL.
[[nodiscard]] location parse_url(const std::string& url);

/// Resolves symbolic links and does all checks above. If there is no file, creates an empty one with mode 0600. Throws
/// storage_failed.
void prepare_file(location& at);

/// Why a file system of this kind (`os::file_system_number`) is refused. nullptr: it is accepted. Also used by tests.
[[nodiscard]] const char* refused_file_system(std::uint64_t type) noexcept;
/// Whether a FUSE file system, by its type in /proc/self/mountinfo, keeps its files on this machine and is the only way
/// to access them. Also used by tests.
[[nodiscard]] bool is_local_fuse(std::string_view type) noexcept;

}  // namespace leveret::core::sqlite
