#include "transports/sqlite/file/database.hpp"

#include <fcntl.h>
#include <pthread.h>
#include <sqlite3.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <charconv>
#include <cstdarg>
#include <limits>
#include <utility>

#include "base/system.hpp"
#include "transports/sqlite/file/locks.hpp"

namespace leveret::core::sqlite {

namespace {

int primary(int code) noexcept { return code & 0xff; }

/// By file descriptor: kHasLocks, or the descriptor that has the locks for a WAL index, or 0. Higher descriptors use
/// POSIX locks.
std::array<std::atomic<int>, 1 << 16> notes;
constexpr int kHasLocks = -1;
std::atomic<int> notes_end{0};

thread_local lasting_locks* opening = nullptr;

std::atomic<int>* note_of(int fd) noexcept {
  const auto index = static_cast<std::size_t>(fd);
  return fd >= 0 && index < notes.size() ? &notes[index] : nullptr;
}

void set_note(int fd, int value) noexcept {
  std::atomic<int>* note = note_of(fd);
  if (note == nullptr) return;
  note->store(value);
  int end = notes_end.load();
  while (end <= fd && !notes_end.compare_exchange_weak(end, fd + 1)) {
  }
}

/// Uses a lock of the open file if the kernel supports it, and otherwise a POSIX lock.
int lock_file(int fd, int command, struct flock* lock) noexcept {
  const int of_file = command == F_GETLK ? F_OFD_GETLK : command == F_SETLKW ? F_OFD_SETLKW : F_OFD_SETLK;
  lock->l_pid = 0;
  const int done = ::fcntl(fd, of_file, lock);
  return done != 0 && errno == EINVAL ? ::fcntl(fd, command, lock) : done;
}

struct flock lock_of(short type, off_t first, off_t size) noexcept {
  struct flock lock{};
  lock.l_type = type;
  lock.l_whence = SEEK_SET;
  lock.l_start = first;
  lock.l_len = size;
  return lock;
}

/// Runs in a forked child.
void open_noted_again() noexcept {
  for (int fd = 0; fd < notes_end.load(); ++fd) {
    if (notes[static_cast<std::size_t>(fd)].load() != kHasLocks) continue;
    int fresh = open_again(fd);
    // If the child cannot open the file any more, it cannot use it, and must not keep its locks either.
    if (fresh < 0) fresh = ::open("/dev/null", O_RDWR | O_CLOEXEC);
    if (fresh < 0) continue;
    ::dup3(fresh, fd, O_CLOEXEC);
    ::close(fresh);
  }
}

}  // namespace

/// Replaces the C library's functions for SQLite. They also get calls for other files that the program opens with
/// SQLite, and pass them on unchanged.
struct system_calls {
  static int open(const char* path, int flags, int mode) {
    const int fd = ::open(path, flags, mode);
    if (fd < 0 || opening == nullptr) return fd;
    if (opening->path_ == path) {
      opening->database_ = fd;
    } else if (opening->path_ + "-shm" == path) {
      // SQLite maps the WAL index. A forked child inherits the mapping, which keeps the open file and its locks. So the
      // locks use another descriptor.
      if (const int locks = open_again(fd); locks >= 0) {
        note_locks(locks);
        set_note(fd, locks);
      }
    }
    return fd;
  }

  static int close(int fd) {
    if (std::atomic<int>* note = note_of(fd); note != nullptr && note->load(std::memory_order_relaxed) != 0) {
      const int locks = note->exchange(0);
      if (locks > 0) {
        forget_locks(locks);
        ::close(locks);
      }
    }
    return ::close(fd);
  }

  // NOLINTNEXTLINE(cert-dcl50-cpp,modernize-avoid-variadic-functions): as the C library declares it
  static int fcntl(int fd, int command, ...) {
    std::va_list rest;
    va_start(rest, command);
    void* argument = va_arg(rest, void*);
    va_end(rest);
    const std::atomic<int>* note = note_of(fd);
    const int locks = note == nullptr ? 0 : note->load(std::memory_order_relaxed);
    if (locks <= 0 || (command != F_SETLK && command != F_SETLKW && command != F_GETLK)) {
      return ::fcntl(fd, command, argument);
    }
    auto* lock = static_cast<struct flock*>(argument);
    if (lock->l_start >= kIndexLocks && lock->l_start < kSomebodyHere) return lock_file(locks, command, lock);
    // The lock that means "in use" is set in both ways, because only the POSIX lock names the process.
    const int done = ::fcntl(fd, command, argument);
    if (done == 0 && command == F_SETLK && lock->l_type == F_RDLCK) {
      lock_bytes(locks, F_RDLCK, lock->l_start, lock->l_len);
    }
    return done;
  }

  static bool install() {
    sqlite3_vfs* files = sqlite3_vfs_find("unix");
    if (files == nullptr || files->iVersion < 3) return false;
    files->xSetSystemCall(files, "open", reinterpret_cast<sqlite3_syscall_ptr>(&system_calls::open));
    files->xSetSystemCall(files, "close", reinterpret_cast<sqlite3_syscall_ptr>(&system_calls::close));
    files->xSetSystemCall(files, "fcntl", reinterpret_cast<sqlite3_syscall_ptr>(&system_calls::fcntl));
    return true;
  }
};

lasting_locks::lasting_locks(const std::string& path) : path_(path) {
  static const bool installed = system_calls::install();
  if (installed) opening = this;
}

lasting_locks::~lasting_locks() { opening = nullptr; }

void lasting_locks::keep_in_use() const {
  // No file was opened: SQLite reused a descriptor that an earlier connection had left, with its lock.
  if (database_ < 0 || lock_bytes(database_, F_RDLCK, kSharedFirst, kSharedSize)) return;
  throw database_error(SQLITE_BUSY, "another program has the file for itself");
}

bool lock_bytes(int fd, short type, off_t first, off_t size) noexcept {
  struct flock lock = lock_of(type, first, size);
  return lock_file(fd, F_SETLK, &lock) == 0;
}

bool locked_by_others(int fd, off_t first, off_t size) noexcept {
  struct flock lock = lock_of(F_WRLCK, first, size);
  return lock_file(fd, F_GETLK, &lock) != 0 || lock.l_type != F_UNLCK;
}

int open_again(int fd) noexcept { return ::open(os::path_of_descriptor(fd).data(), O_RDWR | O_CLOEXEC); }

void note_locks(int fd) noexcept {
  static const int asked = ::pthread_atfork(nullptr, nullptr, &open_noted_again);
  static_cast<void>(asked);
  set_note(fd, kHasLocks);
}

void forget_locks(int fd) noexcept { set_note(fd, 0); }

bool is_busy(int code) noexcept {
  // PROTOCOL means that the race for a WAL read mark was lost many times. Like BUSY, it passes.
  return primary(code) == SQLITE_BUSY || primary(code) == SQLITE_LOCKED || primary(code) == SQLITE_PROTOCOL;
}

database_error moved_error() {
  return {SQLITE_READONLY_DBMOVED, "it was removed or replaced while this program had it open; restart the program"};
}

bool database_error::busy() const noexcept { return is_busy(code_); }
bool database_error::disk_full() const noexcept { return primary(code_) == SQLITE_FULL; }
bool database_error::corrupt() const noexcept {
  // In an intact file, no statement violates a constraint.
  return primary(code_) == SQLITE_CORRUPT || primary(code_) == SQLITE_NOTADB || primary(code_) == SQLITE_CONSTRAINT;
}
bool database_error::sync_failed() const noexcept {
  return code_ == SQLITE_IOERR_FSYNC || code_ == SQLITE_IOERR_DIR_FSYNC;
}

connection::connection(const std::string& path) {
  // A wheel uses the system's library. An older one would take a file with STRICT tables for a damaged one.
  if (sqlite3_libversion_number() < 3'037'000) {
    throw database_error(SQLITE_ERROR, std::string("this system has SQLite ") + sqlite3_libversion() +
                                           ", and Leveret needs 3.37 or later; install a newer libsqlite3, or use "
                                           "RabbitMQ");
  }
  // NOMUTEX, because only one thread uses a connection at a time. NOFOLLOW is not needed, because the path is already
  // resolved.
  const int code = sqlite3_open_v2(path.c_str(), &handle_, SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX, nullptr);
  if (code != SQLITE_OK) {
    const int extended = handle_ != nullptr ? sqlite3_extended_errcode(handle_) : code;
    const std::string text = handle_ != nullptr ? sqlite3_errmsg(handle_) : sqlite3_errstr(code);
    close();
    throw database_error(extended, text);
  }
  sqlite3_extended_result_codes(handle_, 1);
  // The last connection must not run a checkpoint when it closes, because that would happen without the lock that keeps
  // writers out (see the checkpoint rule in store.cpp).
  sqlite3_db_config(handle_, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, nullptr);
  // Any program may have written the file, so nothing in its schema is executed.
  sqlite3_db_config(handle_, SQLITE_DBCONFIG_ENABLE_TRIGGER, 0, nullptr);
  sqlite3_db_config(handle_, SQLITE_DBCONFIG_ENABLE_VIEW, 0, nullptr);
  sqlite3_db_config(handle_, SQLITE_DBCONFIG_TRUSTED_SCHEMA, 0, nullptr);
}

connection::connection(connection&& other) noexcept { *this = std::move(other); }

connection& connection::operator=(connection&& other) noexcept {
  if (this != &other) {
    close();
    handle_ = std::exchange(other.handle_, nullptr);
    wal_pages_ = other.wal_pages_;
  }
  return *this;
}

void connection::close() noexcept {
  // With v2, open statements keep the connection until they end.
  if (handle_ != nullptr) sqlite3_close_v2(std::exchange(handle_, nullptr));
}

void connection::fail(int code, const char* doing) const {
  std::string text = sqlite3_errmsg(handle_);
  const int system = sqlite3_system_errno(handle_);
  if ((primary(code) == SQLITE_IOERR || primary(code) == SQLITE_CANTOPEN) && system != 0) {
    text += " (errno " + std::to_string(system) + ")";
  }
  throw database_error(code, std::string(doing) + ": " + text);
}

void connection::execute(const char* sql) {
  const int code = sqlite3_exec(handle_, sql, nullptr, nullptr, nullptr);
  if (code != SQLITE_OK) fail(code, "SQLite");
}

std::int64_t connection::integer(const char* sql) {
  statement s(*this, sql);
  rows r = s.query();
  return r.next() ? r.integer(0) : 0;
}

std::string connection::text(const char* sql) {
  statement s(*this, sql);
  rows r = s.query();
  return r.next() ? std::string(r.text(0)) : std::string();
}

void connection::busy_timeout(int ms) { sqlite3_busy_timeout(handle_, ms); }

bool connection::in_transaction() const noexcept { return sqlite3_get_autocommit(handle_) == 0; }

void connection::count_wal_pages() {
  // A hook also turns off SQLite's automatic checkpoints.
  sqlite3_wal_hook(
      handle_,
      [](void* self, sqlite3*, const char*, int pages) {
        static_cast<connection*>(self)->wal_pages_ = pages;
        return SQLITE_OK;
      },
      this);
}

bool connection::checkpoint() {
  int in_log = 0;
  int copied = 0;
  const int code = sqlite3_wal_checkpoint_v2(handle_, "main", SQLITE_CHECKPOINT_PASSIVE, &in_log, &copied);
  if (is_busy(code)) return false;
  if (code != SQLITE_OK) fail(code, "checkpoint");
  return in_log == copied;
}

bool connection::empty_log() {
  // Gives up immediately if another connection is writing, because every attempt would sync the log.
  if (const int code = sqlite3_exec(handle_, "BEGIN IMMEDIATE; COMMIT", nullptr, nullptr, nullptr); code != SQLITE_OK) {
    if (is_busy(code)) return false;
    fail(code, "cannot copy the log into the file");
  }
  // TRUNCATE takes the write lock before it reads the log's header, as the checkpoint rule requires (store.cpp). If
  // another writer was faster, SQLite would continue as with PASSIVE. The interrupt ends that before anything is
  // copied.
  const auto interrupt = [](void* self, int) {
    sqlite3_interrupt(static_cast<sqlite3*>(self));
    return 0;
  };
  sqlite3_busy_handler(handle_, interrupt, handle_);
  const int code = sqlite3_wal_checkpoint_v2(handle_, "main", SQLITE_CHECKPOINT_TRUNCATE, nullptr, nullptr);
  sqlite3_busy_handler(handle_, nullptr, nullptr);
  if (is_busy(code) || primary(code) == SQLITE_INTERRUPT) return false;
  if (code != SQLITE_OK) fail(code, "cannot copy the log into the file");
  return true;
}

rows::~rows() { of_.reset(); }

bool rows::next() {
  const int code = sqlite3_step(of_.handle_);
  if (code == SQLITE_ROW) return true;
  if (code != SQLITE_DONE) of_.on_->fail(code, "SQLite");
  return false;
}

std::int64_t rows::integer(int column) const { return sqlite3_column_int64(of_.handle_, column); }

std::int64_t rows::count(int column) const {
  return std::clamp<std::int64_t>(integer(column), 0, std::int64_t{1} << 40);
}

std::string_view rows::text(int column) const {
  const auto* data = reinterpret_cast<const char*>(sqlite3_column_text(of_.handle_, column));
  return data == nullptr ? std::string_view()
                         : std::string_view(data, static_cast<std::size_t>(sqlite3_column_bytes(of_.handle_, column)));
}

std::string_view rows::blob(int column) const {
  const auto* data = static_cast<const char*>(sqlite3_column_blob(of_.handle_, column));
  return data == nullptr ? std::string_view()
                         : std::string_view(data, static_cast<std::size_t>(sqlite3_column_bytes(of_.handle_, column)));
}

statement::statement(connection& on, const char* sql) : on_(&on) {
  const int code = sqlite3_prepare_v3(on.handle(), sql, -1, SQLITE_PREPARE_PERSISTENT, &handle_, nullptr);
  if (code != SQLITE_OK) on.fail(code, "SQLite");
}

statement::~statement() { sqlite3_finalize(handle_); }

statement::statement(statement&& other) noexcept { *this = std::move(other); }

statement& statement::operator=(statement&& other) noexcept {
  if (this != &other) {
    sqlite3_finalize(handle_);
    on_ = std::exchange(other.on_, nullptr);
    handle_ = std::exchange(other.handle_, nullptr);
  }
  return *this;
}

void statement::bind(int index, std::int64_t value) {
  if (const int code = sqlite3_bind_int64(handle_, index, value); code != SQLITE_OK) on_->fail(code, "SQLite");
}

void statement::bind(int index, std::string_view text) {
  // A null pointer would bind NULL instead of an empty text.
  const char* data = text.data() == nullptr ? "" : text.data();
  if (const int code = sqlite3_bind_text64(handle_, index, data, text.size(), SQLITE_STATIC, SQLITE_UTF8);
      code != SQLITE_OK) {
    on_->fail(code, "SQLite");
  }
}

void statement::bind(int index, blob_view bytes) {
  const char* data = bytes.bytes.data() == nullptr ? "" : bytes.bytes.data();
  if (const int code = sqlite3_bind_blob64(handle_, index, data, bytes.bytes.size(), SQLITE_STATIC);
      code != SQLITE_OK) {
    on_->fail(code, "SQLite");
  }
}

std::int64_t statement::finish() {
  int code = sqlite3_step(handle_);
  while (code == SQLITE_ROW) code = sqlite3_step(handle_);
  if (code != SQLITE_DONE) {
    try {
      on_->fail(code, "SQLite");
    } catch (...) {
      reset();
      throw;
    }
  }
  const std::int64_t changed = sqlite3_changes(on_->handle());  // without "64", older libraries can be loaded
  reset();
  return changed;
}

int statement::try_run() noexcept {
  const int code = sqlite3_step(handle_);
  sqlite3_reset(handle_);
  return code == SQLITE_DONE || code == SQLITE_ROW ? SQLITE_OK : code;
}

void statement::reset() noexcept { sqlite3_reset(handle_); }

blob_reader::~blob_reader() { sqlite3_blob_close(handle_); }

void blob_reader::read(std::int64_t row, char* out, std::size_t size) {
  int code = SQLITE_OK;
  if (handle_ == nullptr) {
    code = sqlite3_blob_open(on_.handle(), "main", table_, column_, row, 0, &handle_);
  } else {
    code = sqlite3_blob_reopen(handle_, row);
  }
  if (code == SQLITE_OK && (size > static_cast<std::size_t>(std::numeric_limits<int>::max()) ||
                            static_cast<std::size_t>(sqlite3_blob_bytes(handle_)) != size)) {
    throw database_error(SQLITE_CORRUPT, "SQLite: a row's size differs from what its columns say");
  }
  if (code == SQLITE_OK && size > 0) code = sqlite3_blob_read(handle_, out, static_cast<int>(size), 0);
  if (code != SQLITE_OK) on_.fail(code, "SQLite");
}

}  // namespace leveret::core::sqlite
