#include "transports/sqlite/file/fork.hpp"

#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstring>
#include <leveret/error.hpp>
#include <map>
#include <mutex>
#include <thread>

#include "transports/sqlite/file/locks.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::chrono::seconds kPatience{5};

/// A leaf: while a thread waits for it, no other lock is held except SQLite's own.
class fork_lock {
 public:
  fork_lock() {
    initialize();
    // The child gets new locks, because the C library identifies an owner by its thread id, which is different there.
    ::pthread_atfork([] { here().before_fork(); }, [] { here().after_fork(); }, [] { here().initialize(); });
  }

  /// Never destroyed, because a process may fork at any time.
  static fork_lock& here() {
    static auto* lock = new fork_lock;
    return *lock;
  }

  // Not every C library lets a writer go first, and a busy process could then never fork.
  void enter() {
    if (is_forking_.load(std::memory_order_relaxed)) {
      ::pthread_mutex_lock(&forking_);
      ::pthread_mutex_unlock(&forking_);
    }
    ::pthread_rwlock_rdlock(&lock_);
  }
  void leave() { ::pthread_rwlock_unlock(&lock_); }

 private:
  void initialize() {
    ::pthread_rwlock_init(&lock_, nullptr);
    ::pthread_mutex_init(&forking_, nullptr);
    is_forking_ = false;
  }
  void before_fork() {
    ::pthread_mutex_lock(&forking_);
    is_forking_ = true;
    ::pthread_rwlock_wrlock(&lock_);
  }
  void after_fork() {
    ::pthread_rwlock_unlock(&lock_);
    is_forking_ = false;
    ::pthread_mutex_unlock(&forking_);
  }

  pthread_rwlock_t lock_{};
  pthread_mutex_t forking_{};
  std::atomic<bool> is_forking_{false};
};

void take_for_life(const std::string& path, off_t first, off_t length) {
  // Never closed: closing it would drop this lock, and SQLite's own locks on the file.
  const int fd = ::open(path.c_str(), O_RDWR | O_CLOEXEC);
  if (fd < 0) {
    if (errno == ENOENT) return;  // SQLite will create it again, with locks of this process
    throw storage_failed("cannot open " + path + " after fork: " + std::strerror(errno));
  }
  struct flock lock{};
  lock.l_type = F_RDLCK;
  lock.l_whence = SEEK_SET;
  lock.l_start = first;
  lock.l_len = length;
  const auto give_up = std::chrono::steady_clock::now() + kPatience;
  while (::fcntl(fd, F_SETLK, &lock) != 0) {
    if (std::chrono::steady_clock::now() > give_up) {
      throw storage_failed("cannot open " + path + " after fork: another process holds its locks");
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
}

}  // namespace

inside_sqlite::inside_sqlite() { fork_lock::here().enter(); }
inside_sqlite::~inside_sqlite() { fork_lock::here().leave(); }
outside_sqlite::outside_sqlite() { fork_lock::here().leave(); }
outside_sqlite::~outside_sqlite() { fork_lock::here().enter(); }

void note_open(const std::string& path) {
  // The process that first opened each file, or took its locks after a fork. Called inside_sqlite, so that the mutex is
  // free in a child.
  static std::mutex mutex;
  static auto* opened = new std::map<std::string, pid_t>;
  const std::lock_guard lock(mutex);
  const auto [found, fresh] = opened->emplace(path, ::getpid());
  if (fresh || found->second == ::getpid()) return;
  take_for_life(path, kSharedFirst, kSharedSize);
  take_for_life(path + "-shm", kSomebodyHere, 1);
  found->second = ::getpid();
}

}  // namespace leveret::core::sqlite
