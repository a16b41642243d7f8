#include "entry/site_log.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <climits>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <system_error>
#include <thread>

#include "base/system.hpp"

namespace leveret::core {
namespace {

/// Where the lines begin, and the unit in which memory is given back: a multiple of every page size.
constexpr off_t kLogBlock = 64 << 10;
constexpr off_t kMostUnread = 16 << 20;
/// A writer waits this long for a reader that empties the file.
constexpr std::chrono::milliseconds kEmptyingPatience{50};

/// Reads up to the next zero byte. Returns false if there is none yet.
bool read_entry(int file, off_t at, std::string& entry) {
  entry.clear();
  for (char part[1024];;) {
    const ssize_t size = pread(file, part, sizeof part, at + static_cast<off_t>(entry.size()));
    if (size <= 0) return false;
    const std::size_t used = strnlen(part, static_cast<std::size_t>(size));
    entry.append(part, used);
    if (used < static_cast<std::size_t>(size)) return true;
  }
}

void print_line(const std::string& line) { std::fwrite(line.data(), 1, line.size(), stderr); }

/// The lock belongs to the process, and ends with it.
bool set_reader_lock(int file, short type) {
  struct flock lock{};
  lock.l_type = type;
  return fcntl(file, F_SETLK, &lock) == 0;
}

}  // namespace

struct site_log::shared {
  std::atomic<std::uint32_t> wanted;
  std::atomic<std::uint32_t> added;  // a futex
  std::atomic<off_t> next;           // the first line that was not passed on
  std::atomic<off_t> begun;          // the last line that a reader has begun with
  std::atomic<std::uint32_t> writers;
  std::atomic<bool> is_emptying;
};

site_log::site_log(int file) : file_(file) {
  const bool is_new = lseek(file, 0, SEEK_END) == 0;
  const bool is_ready = !is_new || (ftruncate(file, kLogBlock) == 0 && fcntl(file, F_SETFL, O_APPEND) == 0);
  void* const at = is_ready ? mmap(nullptr, sizeof(shared), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0) : MAP_FAILED;
  if (at == MAP_FAILED) throw std::system_error(errno, std::generic_category(), "cannot share the worker's log");
  shared_ = static_cast<shared*>(at);
  if (is_new) shared_->next = kLogBlock;
}

site_log::~site_log() { munmap(shared_, sizeof(shared)); }

void site_log::want() noexcept { shared_->wanted = 1; }
bool site_log::is_wanted() const noexcept { return shared_->wanted != 0; }

bool site_log::add(const std::string& line) const {
  if (!is_wanted() || lseek(file_, 0, SEEK_END) - shared_->next > kMostUnread) return false;
  // Lines contain no zero byte. One at each end sets a line apart from the half of one whose writer was killed.
  const auto now = std::chrono::steady_clock::now().time_since_epoch() / std::chrono::seconds(1);
  const std::string entry = '\0' + std::to_string(now) + ' ' + line + '\0';
  ++shared_->writers;
  const auto give_up = std::chrono::steady_clock::now() + kEmptyingPatience;
  while (shared_->is_emptying && std::chrono::steady_clock::now() < give_up) std::this_thread::yield();
  const bool is_added =
      !shared_->is_emptying && write(file_, entry.data(), entry.size()) == static_cast<ssize_t>(entry.size());
  --shared_->writers;
  ++shared_->added;
  os::futex_wake(shared_->added, INT_MAX);
  return is_added;
}

bool site_log::wait(std::uint32_t milliseconds) const noexcept {
  if (milliseconds != 0) os::futex_wait(shared_->added, seen_, milliseconds);
  return shared_->added != seen_;
}

void site_log::read(const std::function<void(const std::string&)>& pass_on, std::chrono::seconds age) {
  seen_ = shared_->added;
  if (!set_reader_lock(file_, F_WRLCK)) return;
  if (shared_->is_emptying) start_again();  // a reader has died there
  const off_t first = shared_->next;
  const off_t end = lseek(file_, 0, SEEK_END);  // later lines must not keep a process that wants to exit
  const auto newest = (std::chrono::steady_clock::now().time_since_epoch() - age) / std::chrono::seconds(1);
  std::string entry;
  for (off_t at = first; at < end && read_entry(file_, at, entry); shared_->next = at) {
    if (!entry.empty() && entry.back() == '\n') {
      if (std::strtoll(entry.c_str(), nullptr, 10) > newest) break;
      const std::string line = entry.substr(entry.find(' ') + 1);
      shared_->begun.exchange(at) == at ? print_line(line) : pass_on(line);
    }
    at += static_cast<off_t>(entry.size()) + 1;
  }
  const off_t blocks = shared_->next / kLogBlock;
  if (blocks > 1 && (cannot_punch_ || blocks > first / kLogBlock)) {
    cannot_punch_ = cannot_punch_ || !os::punch_hole(file_, kLogBlock, (blocks - 1) * kLogBlock);
    if (cannot_punch_) start_again();
  }
  (void)set_reader_lock(file_, F_UNLCK);
}

// Empties the file, unless a line is unread or being written.
void site_log::start_again() const {
  shared_->is_emptying = true;
  const bool is_quiet = shared_->writers == 0;
  const off_t end = lseek(file_, 0, SEEK_END);
  if (end == kLogBlock || (is_quiet && end == shared_->next && ftruncate(file_, kLogBlock) == 0)) {
    shared_->next = kLogBlock;
    shared_->begun = 0;
  }
  shared_->is_emptying = false;
}

void site_log::print_unread(std::chrono::seconds age) {
  if (lseek(file_, 0, SEEK_END) == shared_->next) return;
  read(print_line, age);
  ++shared_->added;  // a child may have found the lock taken
  os::futex_wake(shared_->added, INT_MAX);
}

}  // namespace leveret::core
