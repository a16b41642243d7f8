#include "transports/sqlite/file/joined_writes.hpp"

#include <sqlite3.h>

#include <cstddef>
#include <string>

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kJoinedBytes = 96u << 10;  // SQLite's own files take less than 128 KiB in one write

/// Replaces the methods of the log's file while it exists.
class write_joiner : sqlite3_io_methods {
 public:
  write_joiner(sqlite3_file& log, std::string& buffer)
      : sqlite3_io_methods(*log.pMethods), log_(log), real_(*log.pMethods), buffer_(buffer) {
    buffer_.clear();
    buffer_.reserve(kJoinedBytes);  // so that no exception passes through SQLite
    xWrite = [](sqlite3_file* f, const void* from, int size, sqlite3_int64 at) { return of(f).write(from, size, at); };
    xSync = [](sqlite3_file* f, int flags) { return of(f).sync(flags); };
    // A large transaction reads its pages again to correct their checksums.
    xRead = [](sqlite3_file* f, void* to, int size, sqlite3_int64 at) {
      const int code = of(f).flush();
      return code != SQLITE_OK ? code : of(f).real_.xRead(f, to, size, at);
    };
    log_.pMethods = this;
  }
  ~write_joiner() { log_.pMethods = &real_; }
  write_joiner(const write_joiner&) = delete;
  write_joiner& operator=(const write_joiner&) = delete;

 private:
  static write_joiner& of(sqlite3_file* f) {
    return *static_cast<write_joiner*>(const_cast<sqlite3_io_methods*>(f->pMethods));
  }

  int write(const void* from, int size, sqlite3_int64 at) {
    // The header of a new log has a sync of its own. Padding may follow the sync of the pages.
    if (at == 0 || are_pages_synced_) return real_.xWrite(&log_, from, size, at);
    const auto bytes = static_cast<std::size_t>(size);  // at most a page, so 64 KiB
    if (at != end_ || buffer_.size() + bytes > kJoinedBytes) {
      if (const int code = flush(); code != SQLITE_OK) return code;
    }
    buffer_.append(static_cast<const char*>(from), bytes);
    end_ = at + size;
    return SQLITE_OK;
  }

  int sync(int flags) {
    are_pages_synced_ = end_ != 0;
    const int code = flush();
    return code != SQLITE_OK ? code : real_.xSync(&log_, flags);
  }

  int flush() {
    if (buffer_.empty()) return SQLITE_OK;
    const auto size = static_cast<int>(buffer_.size());
    const int code = real_.xWrite(&log_, buffer_.data(), size, end_ - size);
    buffer_.clear();
    return code;
  }

  sqlite3_file& log_;
  const sqlite3_io_methods& real_;
  std::string& buffer_;
  sqlite3_int64 end_ = 0;  // of the buffer's content, in the file
  bool are_pages_synced_ = false;
};

}  // namespace

void commit_with_joined_writes(connection& db, statement& commit, std::string& buffer) {
  sqlite3_file* log = nullptr;
  sqlite3_file_control(db.handle(), "main", SQLITE_FCNTL_JOURNAL_POINTER, static_cast<void*>(&log));
  // Methods of another version may have another size. Without pages in a log, this may be a rollback journal.
  if (log == nullptr || log->pMethods == nullptr || log->pMethods->iVersion != 3 || db.wal_pages() == 0) {
    commit.run();
    return;
  }
  write_joiner joining(*log, buffer);
  commit.run();
}

}  // namespace leveret::core::sqlite
