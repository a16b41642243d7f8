#include "transports/sqlite/file/bell.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <bitset>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <functional>
#include <leveret/error.hpp>
#include <map>
#include <mutex>
#include <new>
#include <string_view>
#include <thread>
#include <utility>

#include "base/system.hpp"
#include "base/wall_clock.hpp"
#include "message/ids.hpp"
#include "transports/sqlite/file/bell_layout.hpp"
#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/location.hpp"

namespace leveret::core::sqlite {

namespace {

// Tells the processor that this is a waiting loop.
void pause() {
#if defined(__x86_64__) || defined(__i386__)
  __builtin_ia32_pause();
#elif defined(__aarch64__)
  asm volatile("yield");
#endif
}

constexpr char kMagic[8] = {'l', 'v', 'r', 't', 'b', 'e', 'l', 'l'};
constexpr std::string_view kSuffix = "-bell";
constexpr std::uint32_t kVersion = 1;
constexpr off_t kInitLock = 1 << 20;  // both are beyond the file's end: only the numbers matter
constexpr off_t kLockBase = 1 << 21;
constexpr auto kInitPatience = std::chrono::seconds(5);

constexpr std::size_t kBytes = 4096 + seat::kSlots * sizeof(bell_slot);

std::uint32_t ticket_bit(std::uint32_t ticket) { return 1u << (ticket & 31u); }

std::uint64_t random_bits() { return system_random()(); }

bool set_lock(int fd, short type, off_t at) { return lock_bytes(fd, type, at, 1); }

/// Closes the file that has the locks.
void close_locks(int fd) {
  forget_locks(fd);
  ::close(fd);
}

[[noreturn]] void fail(const std::string& path, const std::string& why) {
  throw storage_failed("cannot open the sidecar " + path + ": " + why);
}

}  // namespace

/// A mapped sidecar file of this process. The registry's mutex guards everything except the atomics in the mapping.
struct sidecar {
  int fd = -1;
  file_identity file;
  bell_header* header = nullptr;
  bell_slot* slots = nullptr;
  std::bitset<seat::kSlots> used;  // by transports of this process
  std::size_t users = 0;
};

namespace {

/// All sidecars of this process. A forked child gets a new registry: the locks belong to its parent, and the parent's
/// mutex may stay locked forever in the child. The parent's sidecars stay untouched.
struct registry {
  std::mutex mutex;
  std::map<std::pair<std::uint64_t, std::uint64_t>, sidecar*> open;
  pid_t process = ::getpid();

  static registry& here() {
    static std::atomic<registry*> current{nullptr};
    registry* found = current.load();
    while (found == nullptr || found->process != ::getpid()) {
      auto* fresh = new registry;
      if (current.compare_exchange_strong(found, fresh)) return *fresh;
      delete fresh;
    }
    return *found;
  }

  /// Counts users; call it under the mutex. If it returns a file that was mapped just now, the init lock is held, so
  /// that no process resets the file before one of its slots is taken. `sit` releases the lock.
  sidecar* join(const std::string& path);
  void leave(sidecar* at);
};

bool known(const registry& r, const file_identity& file) { return r.open.count({file.device, file.inode}) != 0; }

/// Creates or checks the content, under the file's init lock. Returns false if the file is not a sidecar.
bool initialize(int fd, const std::string& path) {
  struct stat about{};
  if (::fstat(fd, &about) != 0) fail(path, std::strerror(errno));
  if (about.st_size == 0) {
    // The blocks must exist before they are mapped. Otherwise a full disk would later lead to SIGBUS.
    const std::string zeros(kBytes, '\0');
    errno = ENOSPC;  // for a short write
    if (::ftruncate(fd, kBytes) != 0 || ::pwrite(fd, zeros.data(), kBytes, 0) != static_cast<ssize_t>(kBytes)) {
      const int code = errno;
      if (::ftruncate(fd, 0) != 0) fail(path, std::strerror(errno));
      fail(path, std::string(std::strerror(code)) + "; free some space on its disk");
    }
    return true;
  }
  bell_header header{};
  const ssize_t got = ::pread(fd, static_cast<void*>(&header), 24, 0);
  if (got != 24 || about.st_size != static_cast<off_t>(kBytes)) return false;
  const char zero[8] = {};
  // The process that made it died between setting size and content.
  if (std::memcmp(header.magic, zero, sizeof zero) == 0) return true;
  if (std::memcmp(header.magic, kMagic, sizeof kMagic) != 0) return false;
  if (header.version != kVersion || header.slots != seat::kSlots) {
    fail(path, "it was made by another version of Leveret that may be running; end its programs, then remove it");
  }
  return true;
}

sidecar* map(int fd, const file_identity& file, const std::string& path) {
  // Maps another descriptor than `fd`: a forked child inherits the mapping, which keeps its open file, and locks on it
  // would outlive the parent.
  const int mapped = open_again(fd);
  void* memory = ::mmap(nullptr, kBytes, PROT_READ | PROT_WRITE, MAP_SHARED, mapped < 0 ? fd : mapped, 0);
  const int code = errno;
  if (mapped >= 0) ::close(mapped);
  if (memory == MAP_FAILED) fail(path, std::strerror(code));
  auto* made = new sidecar;
  made->fd = fd;
  made->file = file;
  made->header = static_cast<bell_header*>(memory);
  made->slots = reinterpret_cast<bell_slot*>(static_cast<char*>(memory) + 4096);
  // The first user resets the content, because after a crash or a reboot it contains tickets without owners.
  if (!locked_by_others(fd, kLockBase, static_cast<off_t>(seat::kSlots))) {
    const std::uint64_t id =
        std::memcmp(made->header->magic, kMagic, sizeof kMagic) == 0 ? made->header->id : random_bits() >> 1;
    std::memset(memory, 0, kBytes);
    made->header->version = kVersion;
    made->header->slots = seat::kSlots;
    made->header->id = id;
    std::memcpy(made->header->magic, kMagic, sizeof kMagic);
  }
  return made;
}

sidecar* registry::join(const std::string& path) {
  for (int attempt = 0; attempt < 100; ++attempt) {
    file_identity file;
    if (identify(path, file)) {
      if (const auto found = open.find({file.device, file.inode}); found != open.end()) {
        ++found->second->users;
        return found->second;
      }
    }
    const int fd = open_sidecar(path.substr(0, path.size() - kSuffix.size()), kSuffix);
    if (fd < 0) continue;
    note_locks(fd);
    struct stat about{};
    if (::fstat(fd, &about) != 0) fail(path, std::strerror(errno));
    file = {static_cast<std::uint64_t>(about.st_dev), static_cast<std::uint64_t>(about.st_ino)};
    if (known(*this, file)) {  // just renamed into place
      close_locks(fd);
      continue;
    }
    const auto give_up = std::chrono::steady_clock::now() + kInitPatience;
    while (!set_lock(fd, F_WRLCK, kInitLock)) {
      if (std::chrono::steady_clock::now() > give_up) {
        close_locks(fd);
        fail(path, "another process has been making it for 5 s; is it stopped?");
      }
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    try {
      file_identity now;
      const bool current = identify(path, now) && now == file;
      if (current && initialize(fd, path)) {
        sidecar* made = map(fd, file, path);
        made->users = 1;
        open[{file.device, file.inode}] = made;
        return made;
      }
      if (current && ::unlink(path.c_str()) != 0 && errno != ENOENT) fail(path, std::strerror(errno));
    } catch (...) {
      close_locks(fd);
      throw;
    }
    close_locks(fd);
  }
  fail(path, "it is replaced again and again; what removes it?");
}

void registry::leave(sidecar* at) {
  if (--at->users > 0) return;
  open.erase({at->file.device, at->file.inode});
  ::munmap(at->header, kBytes);
  close_locks(at->fd);
  delete at;
}

}  // namespace

int open_sidecar(const std::string& database, std::string_view suffix) {
  const std::string path = database + std::string(suffix);
  const int found = ::open(path.c_str(), O_RDWR | O_CLOEXEC | O_NOFOLLOW);
  if (found >= 0) return found;
  // The file belongs to a user who can use the database, but this process cannot open it. It makes a new one, and the
  // processes that use the old one switch soon.
  const int why = errno;
  if (why == EACCES && ::unlink(path.c_str()) != 0) fail(path, "it belongs to another user; remove it");
  if (why != EACCES && why != ENOENT) fail(path, std::strerror(why));
  const int made = ::open(path.c_str(), O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
  if (made < 0 && errno != EEXIST) fail(path, std::strerror(errno));
  struct stat about{};
  if (made < 0 || ::stat(database.c_str(), &about) != 0) return made;
  // Only root can set the owner, and a member can set the group. Both calls may fail: a file system may have no owners,
  // and a user namespace may not have this user.
  if (::fchown(made, ::geteuid() == 0 ? about.st_uid : static_cast<uid_t>(-1), about.st_gid) != 0) errno = 0;
  ::fchmod(made, about.st_mode & 0777);
  return made;
}

std::uint64_t queue_interest(std::int64_t queue) noexcept { return 1ull << (static_cast<std::uint64_t>(queue) & 31u); }
std::uint64_t reply_interest(const std::string& reply) noexcept {
  std::uint32_t hash = 2166136261u;  // FNV-1a, which is the same in every process
  for (const char c : reply) hash = (hash ^ static_cast<unsigned char>(c)) * 16777619u;
  return 1ull << (32 + ((hash ^ (hash >> 16)) & 31u));
}

struct seat::old_seat {
  sidecar* at;
  std::uint32_t index;
  old_seat* next;
};

seat::seat(const std::string& database) : path_(database + std::string(kSuffix)) {
  registry& r = registry::here();
  const std::lock_guard lock(r.mutex);
  sidecar* at = r.join(path_);
  try {
    sit(at);
  } catch (...) {
    r.leave(at);
    throw;
  }
}

seat::~seat() {
  end_turn();
  leave();
}

void seat::sit(sidecar* at) {
  for (std::uint32_t i = 0; i < kSlots; ++i) {
    if (at->used[i] || !set_lock(at->fd, F_WRLCK, kLockBase + static_cast<off_t>(i))) continue;
    bell_slot& slot = at->slots[i];
    slot.nonce.store(0);
    slot.interest.store(0);
    slot.rung.store(0);
    slot.sleeping.store(0);
    slot.beats.store(0);
    slot.offer.store(0);
    slot.pid.store(static_cast<std::uint32_t>(::getpid()));
    nonce_ = random_bits() >> 1;
    slot.nonce.store(nonce_);
    at->used[i] = true;
    std::uint32_t top = at->header->top.load();
    while (top <= i && !at->header->top.compare_exchange_weak(top, i + 1)) {
    }
    at_ = at;
    index_ = i;
    slot_.store(&slot);
    set_lock(at->fd, F_UNLCK, kInitLock);
    return;
  }
  set_lock(at->fd, F_UNLCK, kInitLock);
  throw broker_unavailable("cannot open the sidecar " + path_ + ": " + std::to_string(kSlots) +
                           " transports have this file open already; end some of them");
}

void seat::stand_up(sidecar* at, std::uint32_t index) {
  at->slots[index].interest.store(0);
  at->slots[index].nonce.store(0);
  set_lock(at->fd, F_UNLCK, kLockBase + static_cast<off_t>(index));
  at->used[index] = false;
}

bool seat::retire() {
  end_turn();
  const std::lock_guard lock(registry::here().mutex);
  retired_ = true;
  stand_up(at_, index_);
  // In this order, so that of two transports that leave at the same time, one sees that it is the last.
  return at_->used.none() && !locked_by_others(at_->fd, kLockBase, static_cast<off_t>(kSlots));
}

void seat::leave() {
  registry& r = registry::here();
  const std::lock_guard lock(r.mutex);
  while (old_ != nullptr) {
    old_seat* gone = std::exchange(old_, old_->next);
    stand_up(gone->at, gone->index);
    r.leave(gone->at);
    delete gone;
  }
  if (at_ == nullptr) return;
  if (!retired_) stand_up(at_, index_);
  r.leave(std::exchange(at_, nullptr));
}

seat_identity seat::identity() const {
  return {static_cast<std::int64_t>(at_->header->id), static_cast<std::int64_t>(index_),
          static_cast<std::int64_t>(nonce_)};
}

std::uint32_t seat::word() const { return slot_.load()->word.load(); }

std::uint64_t seat::take_rung() { return slot_.load()->rung.exchange(0); }

void seat::set_interest(std::uint64_t mask) {
  bell_slot* slot = slot_.load();
  if (slot->interest.load() != mask) slot->interest.store(mask);
}

void seat::wait(std::uint32_t seen, std::chrono::nanoseconds time) {
  bell_slot* slot = slot_.load();
  // Set before the kernel compares the word. A process that rings afterwards sees it, and one that rang before has
  // changed the word.
  slot->sleeping.store(1);
  os::futex_wait_for_bits(slot->word, seen, time, kAllWaiters);
  slot->sleeping.store(0);
}

bool seat::linger(std::uint32_t seen, std::chrono::nanoseconds time) const {
  const bell_slot* slot = slot_.load();
  const auto until = std::chrono::steady_clock::now() + time;
  do {
    for (int i = 0; i < 32; ++i) {
      if (slot->word.load(std::memory_order_relaxed) != seen) return true;
      pause();
    }
  } while (std::chrono::steady_clock::now() < until);
  return false;
}

void seat::ring_self() {
  bell_slot* slot = slot_.load();
  slot->word.fetch_add(1);
  if (slot->sleeping.load() != 0) os::futex_wake_bits(slot->word, kAllWaiters);
}

void seat::set_resting(bool rests) { slot_.load()->resting_nonce.store(rests ? nonce_ : 0); }

bool seat::is_watched(std::uint64_t reply) const {
  return std::any_of(at_->slots, at_->slots + slots_in_use(), [reply](const bell_slot& slot) {
    // A worker's interest in cancellations has the same bit as some addresses.
    return (slot.interest.load() & (reply | kQueueInterests)) == reply;
  });
}

void seat::ring(std::uint64_t mask, ring_for whom) {
  if (mask == 0) return;
  const std::uint32_t top = slots_in_use();
  for (std::uint32_t i = 0; i < top; ++i) {
    bell_slot& slot = at_->slots[i];
    if (i == index_ || (slot.interest.load(std::memory_order_relaxed) & mask) == 0) continue;
    const bool rests = slot.resting_nonce.load() == slot.nonce.load();
    if (whom == (rests ? ring_for::not_resting : ring_for::resting)) continue;
    slot.rung.fetch_or(mask);
    slot.word.fetch_add(1);
    if (slot.sleeping.load() != 0) os::futex_wake_bits(slot.word, kAllWaiters);
  }
}

void seat::take_turn(std::chrono::milliseconds patience) {
  turn_watch watch(header());
  take_ticket();
  wait_for_turn(watch, patience);
}

std::uint32_t seat::take_ticket() {
  ticket_ = at_->header->next.fetch_add(1);
  has_ticket_ = true;
  ticket_of_ = at_;
  return ticket_;
}

void seat::wait_for_turn(turn_watch& watch, std::chrono::milliseconds patience) {
  bell_header& h = *ticket_of_->header;
  // With patience, because a sidecar with damaged content must not stop a writer.
  while (is_before(watch.look(), ticket_) && watch.waited() <= patience) {
    std::uint32_t serving = watch.serving();
    if (watch.until_skip().count() > 0) {
      os::futex_wait_for_bits(h.serving, serving, watch.until_skip(), ticket_bit(ticket_));
    } else if (h.serving.compare_exchange_strong(serving, serving + 1)) {
      os::futex_wake_bits(h.serving, ticket_bit(serving + 1));
    }
  }
}

void seat::end_turn() {
  if (!std::exchange(has_ticket_, false)) return;
  bell_header& h = *ticket_of_->header;
  const std::uint32_t after = ticket_ + 1;
  std::uint32_t seen = h.serving.load();
  while (is_before(seen, after)) {
    if (h.serving.compare_exchange_weak(seen, after)) {
      if (h.next.load() != after) os::futex_wake_bits(h.serving, ticket_bit(after));
      return;
    }
  }
}

void seat::note_writer() {
  at_->header->holder.store(static_cast<std::uint32_t>(::getpid()), std::memory_order_relaxed);
}

std::uint32_t seat::last_writer() const { return at_->header->holder.load(); }

bell_header& seat::header() const { return *at_->header; }

bell_slot& seat::slot_at(std::uint32_t index) const { return at_->slots[index]; }

std::uint32_t seat::slots_in_use() const { return std::min(at_->header->top.load(), kSlots); }

void seat::beat() {
  slot_.load()->beats.fetch_add(1);
  slot_.load()->dated_nonce.store(nonce_ + static_cast<std::uint64_t>(wall_clock_now()));
}

bool seat::all_expect_removed_queues() const {
  for (std::uint32_t i = 0; i < slots_in_use(); ++i) {
    const std::uint64_t nonce = at_->slots[i].nonce.load();
    const std::uint64_t beat_at = at_->slots[i].dated_nonce.load() - nonce;
    if (static_cast<std::uint64_t>(wall_clock_now()) - beat_at < 60'000) continue;
    std::uint32_t beats = 0;
    if (judge({identity().bell, i, static_cast<std::int64_t>(nonce)}, beats) != life::dead) return false;
  }
  return true;
}

life seat::judge(const seat_identity& other, std::uint32_t& beats) const {
  beats = 0;
  if (other.bell != static_cast<std::int64_t>(at_->header->id)) return life::unknown;
  if (other.slot < 0 || other.slot >= static_cast<std::int64_t>(kSlots)) return life::dead;
  const auto index = static_cast<std::uint32_t>(other.slot);
  const bell_slot& slot = at_->slots[index];
  if (slot.nonce.load() != static_cast<std::uint64_t>(other.nonce)) return life::dead;
  beats = slot.beats.load();
  registry& r = registry::here();
  const std::lock_guard lock(r.mutex);
  // A process cannot see its own locks.
  if (at_->used[index]) return life::alive;
  return locked_by_others(at_->fd, kLockBase + static_cast<off_t>(index), 1) ? life::alive : life::dead;
}

bool seat::lost() const {
  file_identity now;
  return !identify(path_, now) || !(now == at_->file);
}

bool seat::rebind() noexcept {
  try {
    registry& r = registry::here();
    const std::lock_guard lock(r.mutex);
    sidecar* fresh = r.join(path_);
    if (fresh == at_) {
      r.leave(fresh);
      return true;
    }
    auto* before = new old_seat{at_, index_, old_};
    try {
      sit(fresh);
    } catch (...) {
      delete before;
      r.leave(fresh);
      throw;
    }
    old_ = before;
    return true;
  } catch (const std::exception&) {
    return false;  // no space or no permission: the processes that have mapped the old file go on with it
  }
}

std::string describe_lock_holder(const std::string& database, std::uint32_t last_writer) {
  constexpr off_t kWriteLock = 120;  // of SQLite's log. Leveret's own locks belong to open files, not to processes
  pid_t pid = os::holder_of_lock(database + "-shm", kWriteLock);
  // The process that asks is waiting for the lock itself.
  if (pid == 0 && static_cast<pid_t>(last_writer) != ::getpid()) pid = static_cast<pid_t>(last_writer);
  if (pid == 0) return {};
  const std::string name = os::describe_process(pid);
  return "process " + std::to_string(pid) + (name.empty() ? "" : " (" + name + ")");
}

}  // namespace leveret::core::sqlite
