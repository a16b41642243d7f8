/// A thin layer over SQLite's C interface. Errors become exceptions, and statements reset themselves. One thread at a
/// time. Only this directory uses SQLite.
#pragma once

#include <sys/types.h>

#include <cstddef>
#include <cstdint>
#include <stdexcept>
#include <string>
#include <string_view>

struct sqlite3;
struct sqlite3_stmt;
struct sqlite3_blob;

namespace leveret::core::sqlite {

/// An error from SQLite. It does not leave the transport, whose threads turn it into `failure` values.
class database_error : public std::runtime_error {
 public:
  database_error(int code, const std::string& text) : std::runtime_error(text), code_(code) {}
  /// SQLite's extended result code.
  [[nodiscard]] int code() const noexcept { return code_; }
  [[nodiscard]] bool busy() const noexcept;
  [[nodiscard]] bool disk_full() const noexcept;
  /// The file's content is not what was written: SQLite found a broken page, or rows that contradict each other.
  [[nodiscard]] bool corrupt() const noexcept;
  [[nodiscard]] bool sync_failed() const noexcept;

 private:
  int code_;
};

/// Bytes to bind as a BLOB. They are not copied, and must exist until the statement is reset.
struct blob_view {
  std::string_view bytes;
};

class connection {
 public:
  connection() = default;
  /// Opens an existing file for reading and writing. Throws database_error.
  explicit connection(const std::string& path);
  ~connection() { close(); }
  connection(const connection&) = delete;
  connection& operator=(const connection&) = delete;
  connection(connection&& other) noexcept;
  connection& operator=(connection&& other) noexcept;

  /// Runs statements without results. Throws database_error.
  void execute(const char* sql);
  /// The first column of the first row. 0 if there is no row.
  [[nodiscard]] std::int64_t integer(const char* sql);
  [[nodiscard]] std::string text(const char* sql);
  /// How long SQLite itself waits for a lock. 0: it does not wait.
  void busy_timeout(int ms);
  [[nodiscard]] bool in_transaction() const noexcept;
  /// The number of pages in the write-ahead log after this connection's last commit.
  [[nodiscard]] int wal_pages() const noexcept { return wal_pages_; }
  void count_wal_pages();
  /// A PASSIVE checkpoint: copies what it can without waiting. Returns true if the whole log was copied.
  bool checkpoint();
  /// A TRUNCATE checkpoint: copies the whole log and empties it. Returns false if another connection is writing or
  /// reads an older state; then try again.
  bool empty_log();

  [[nodiscard]] sqlite3* handle() const noexcept { return handle_; }
  [[noreturn]] void fail(int code, const char* doing) const;
  void close() noexcept;

 private:
  sqlite3* handle_ = nullptr;
  int wal_pages_ = 0;
};

/// While this object exists, connections that its thread opens to the database at `path` get locks that last. SQLite
/// uses POSIX locks, and a process loses all POSIX locks on a file when it closes any descriptor of it. So after a
/// simple open() and close(), or a look with another copy of SQLite, other processes could think that the database is
/// not in use, remove its log, and write at the same time. Locks of an open file (F_OFD_SETLK) end only with that file,
/// and exclude POSIX locks.
class lasting_locks {
 public:
  explicit lasting_locks(const std::string& path);
  ~lasting_locks();
  lasting_locks(const lasting_locks&) = delete;
  lasting_locks& operator=(const lasting_locks&) = delete;

  /// Marks the database as in use until SQLite closes it. Call it only when the log exists, because SQLite needs
  /// exclusive access to create one. Throws database_error if another program is about to remove the log.
  void keep_in_use() const;

 private:
  friend struct system_calls;
  std::string path_;
  int database_ = -1;
};

/// Sets (F_RDLCK, F_WRLCK) or removes (F_UNLCK) a lock of an open file. Returns false if another process has the lock.
bool lock_bytes(int fd, short type, off_t first, off_t size) noexcept;
/// Whether another process has a lock there.
[[nodiscard]] bool locked_by_others(int fd, off_t first, off_t size) noexcept;
/// Opens the file behind `fd` again. Returns -1 if that is not possible.
[[nodiscard]] int open_again(int fd) noexcept;
/// A forked child shares the open files of its parent, and would keep their locks after the parent has died. So the
/// child opens the files noted here again, without locks.
void note_locks(int fd) noexcept;
void forget_locks(int fd) noexcept;

class statement;

/// One run of a statement. Resets the statement at the end.
class rows {
 public:
  explicit rows(statement& of) : of_(of) {}
  ~rows();
  rows(const rows&) = delete;
  rows& operator=(const rows&) = delete;

  /// Throws database_error.
  [[nodiscard]] bool next();
  [[nodiscard]] std::int64_t integer(int column) const;
  /// A count that is safe for arithmetic: limited to 0 to 2^40, because another program may have written the file.
  [[nodiscard]] std::int64_t count(int column) const;
  /// Valid until `next`.
  [[nodiscard]] std::string_view text(int column) const;
  [[nodiscard]] std::string_view blob(int column) const;

 private:
  statement& of_;
};

class statement {
 public:
  statement() = default;
  statement(connection& on, const char* sql);
  ~statement();
  statement(const statement&) = delete;
  statement& operator=(const statement&) = delete;
  statement(statement&& other) noexcept;
  statement& operator=(statement&& other) noexcept;

  /// Binds the values, starting at 1, and runs the statement.
  template <class... T>
  [[nodiscard]] rows query(const T&... values) {
    int index = 0;
    (bind(++index, values), ...);
    return rows(*this);
  }
  /// Runs the statement to its end. Returns the number of changed rows.
  template <class... T>
  std::int64_t run(const T&... values) {
    int index = 0;
    (bind(++index, values), ...);
    return finish();
  }
  /// Runs one step. Returns SQLite's result code and never throws. For BEGIN, and the end of a read.
  [[nodiscard]] int try_run() noexcept;

 private:
  friend class rows;
  void bind(int index, std::int64_t value);
  void bind(int index, std::string_view text);
  void bind(int index, blob_view bytes);
  std::int64_t finish();
  void reset() noexcept;

  connection* on_ = nullptr;
  sqlite3_stmt* handle_ = nullptr;
};

/// Reads a BLOB column row by row directly into the caller's memory, so that large values are copied only once.
class blob_reader {
 public:
  blob_reader(connection& on, const char* table, const char* column) : on_(on), table_(table), column_(column) {}
  ~blob_reader();
  blob_reader(const blob_reader&) = delete;
  blob_reader& operator=(const blob_reader&) = delete;
  /// `size` is the size of the value. Throws database_error.
  void read(std::int64_t row, char* out, std::size_t size);

 private:
  connection& on_;
  const char* table_;
  const char* column_;
  sqlite3_blob* handle_ = nullptr;
};

/// The error for a file that was removed or replaced while it was open.
[[nodiscard]] database_error moved_error();

/// The SQLite result codes that other files of the transport need, so that they do not include sqlite3.h.
[[nodiscard]] bool is_busy(int code) noexcept;

}  // namespace leveret::core::sqlite
