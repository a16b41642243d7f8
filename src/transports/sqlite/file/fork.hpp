/// Allows a forked child to open a file that its parent has open.
///
/// SQLite counts its locks on each file in memory. A child inherits these counts, but not the POSIX locks. If the child
/// opens the file again, it uses the same counts. Two things make this safe:
///
///  - fork waits until no transport is inside SQLite, so the child inherits no open transaction and no locked mutex.
///  - Before the child opens the file, it takes the locks that its copy of SQLite counts: the shared lock on the
///    database, and the lock on the WAL index that marks it as in use. Without the second one, the next process would
///    create the index again while the child uses it.
///
/// Transports that were open at the fork belong to the parent. The child must not use them.
#pragma once

#include <string>

namespace leveret::core::sqlite {

/// A thread holds this while it is inside SQLite, for some milliseconds. Not recursive. fork waits for it.
class inside_sqlite {
 public:
  inside_sqlite();
  ~inside_sqlite();
  inside_sqlite(const inside_sqlite&) = delete;
  inside_sqlite& operator=(const inside_sqlite&) = delete;
};

/// Allows forks while a thread that is `inside_sqlite` sleeps.
class outside_sqlite {
 public:
  outside_sqlite();
  ~outside_sqlite();
  outside_sqlite(const outside_sqlite&) = delete;
  outside_sqlite& operator=(const outside_sqlite&) = delete;
};

/// Notes, for later children, that this process has `path` open. In a child, takes the locks that only its parent has.
/// Throws storage_failed.
void note_open(const std::string& path);

}  // namespace leveret::core::sqlite
