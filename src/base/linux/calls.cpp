// The part of system.hpp that makes system calls.
#include <fcntl.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <climits>
#include <csignal>
#include <ctime>
#include <stdexcept>
#include <system_error>
#include <thread>
#include <utility>

#include "base/signals_blocked.hpp"
#include "base/system.hpp"

namespace leveret::core::os {
namespace {

// From the kernel's headers, which Alpine does not install with its compiler.
enum futex_operation : std::uint8_t { kWait = 0, kWake = 1, kWaitForBits = 9, kWakeBits = 10 };

constexpr std::size_t kUnlimitedStack = 8 << 20;
constexpr std::chrono::milliseconds kLookForParent{200};

#define LEVERET_NAMED(signal) \
  std::pair { signal, #signal }
constexpr std::array kSignalNames{
    LEVERET_NAMED(SIGHUP),  LEVERET_NAMED(SIGINT),  LEVERET_NAMED(SIGQUIT), LEVERET_NAMED(SIGILL),
    LEVERET_NAMED(SIGTRAP), LEVERET_NAMED(SIGABRT), LEVERET_NAMED(SIGBUS),  LEVERET_NAMED(SIGFPE),
    LEVERET_NAMED(SIGKILL), LEVERET_NAMED(SIGUSR1), LEVERET_NAMED(SIGSEGV), LEVERET_NAMED(SIGUSR2),
    LEVERET_NAMED(SIGPIPE), LEVERET_NAMED(SIGALRM), LEVERET_NAMED(SIGTERM), LEVERET_NAMED(SIGSTKFLT),
    LEVERET_NAMED(SIGXCPU), LEVERET_NAMED(SIGXFSZ), LEVERET_NAMED(SIGPROF), LEVERET_NAMED(SIGVTALRM),
    LEVERET_NAMED(SIGPOLL), LEVERET_NAMED(SIGPWR),  LEVERET_NAMED(SIGSYS)};
#undef LEVERET_NAMED

}  // namespace

int make_event() {
  const int event = ::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  if (event >= 0) return event;
  const int code = errno;
  throw std::runtime_error(
      "cannot make an eventfd, with which threads wake each other: " + std::generic_category().message(code) +
      (code == EMFILE || code == ENFILE ? "; raise ulimit -n" : "; let the sandbox allow the system call eventfd2"));
}

void set_event(int event) noexcept { ::eventfd_write(event, 1); }

void clear_event(int event) noexcept {
  eventfd_t count = 0;
  ::eventfd_read(event, &count);
}

bool futex_wait(const std::atomic<std::uint32_t>& word, std::uint32_t value, std::uint32_t milliseconds) noexcept {
  timespec limit{};
  limit.tv_sec = milliseconds / 1000;
  limit.tv_nsec = static_cast<long>(milliseconds % 1000) * 1'000'000;
  return ::syscall(SYS_futex, &word, kWait, value, milliseconds != 0 ? &limit : nullptr, nullptr, 0) < 0 &&
         errno == EINTR;
}

void futex_wake(const std::atomic<std::uint32_t>& word, int sleepers) noexcept {
  ::syscall(SYS_futex, &word, kWake, sleepers, nullptr, nullptr, 0);
}

void futex_wait_for_bits(const std::atomic<std::uint32_t>& word, std::uint32_t value, std::chrono::nanoseconds time,
                         std::uint32_t bits) noexcept {
  timespec until{};  // this operation takes an absolute time
  ::clock_gettime(CLOCK_MONOTONIC, &until);
  const std::int64_t total = until.tv_nsec + std::max<std::int64_t>(0, time.count());
  until.tv_sec += static_cast<time_t>(total / 1'000'000'000);
  until.tv_nsec = static_cast<long>(total % 1'000'000'000);
  ::syscall(SYS_futex, &word, kWaitForBits, value, &until, nullptr, bits);
}

void futex_wake_bits(const std::atomic<std::uint32_t>& word, std::uint32_t bits) noexcept {
  ::syscall(SYS_futex, &word, kWakeBits, INT_MAX, nullptr, nullptr, bits);
}

int memory_file(const char* name, bool is_inherited) noexcept {
  return ::memfd_create(name, is_inherited ? 0 : MFD_CLOEXEC);
}

void discard_pages(char* begin, std::size_t bytes) noexcept {
  // On ARM64 a page may have 64 KiB, and the kernel would round the end up.
  static const auto page = static_cast<std::size_t>(::sysconf(_SC_PAGESIZE));
  const std::size_t before = (page - reinterpret_cast<std::uintptr_t>(begin) % page) % page;
  if (bytes >= before + page) ::madvise(begin + before, (bytes - before) / page * page, MADV_REMOVE);
}

void keep_out_of_core_dumps(void* begin, std::size_t bytes) noexcept { ::madvise(begin, bytes, MADV_DONTDUMP); }

bool punch_hole(int file, off_t from, off_t bytes) noexcept {
  return ::fallocate(file, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, from, bytes) == 0;
}

std::uint64_t file_system_number(const std::string& folder) noexcept {
  struct statfs about{};
  return ::statfs(folder.c_str(), &about) == 0 ? static_cast<std::uint32_t>(about.f_type) : 0;
}

std::size_t enlarge_stacks() noexcept {
  rlimit limit{};
  const bool is_limited = ::getrlimit(RLIMIT_STACK, &limit) == 0 && limit.rlim_cur != RLIM_INFINITY;
  const std::size_t wanted = is_limited ? limit.rlim_cur : kUnlimitedStack;
  pthread_attr_t attributes;
  if (::pthread_getattr_default_np(&attributes) != 0) return wanted;
  std::size_t size = 0;
  ::pthread_attr_getstacksize(&attributes, &size);
  if (size < wanted && ::pthread_attr_setstacksize(&attributes, wanted) == 0) ::pthread_setattr_default_np(&attributes);
  ::pthread_attr_destroy(&attributes);
  return std::max(size, wanted);
}

void name_thread(const std::string& name) noexcept { ::prctl(PR_SET_NAME, name.c_str()); }

bool is_main_thread() noexcept { return ::syscall(SYS_gettid) == ::getpid(); }

int watch_child(pid_t child) {
  if (const auto handle = static_cast<int>(::syscall(SYS_pidfd_open, child, 0)); handle >= 0) return handle;
  const int event = make_event();
  const int own = ::fcntl(event, F_DUPFD_CLOEXEC, 0);  // the caller may close the other one first
  try {
    if (own < 0) throw std::system_error(errno, std::generic_category());
    const signals_blocked blocked;
    std::thread([child, own] {
      siginfo_t ended{};
      uninterrupted([&] { return ::waitid(P_PID, static_cast<id_t>(child), &ended, WEXITED | WNOWAIT); });
      set_event(own);
      ::close(own);
    }).detach();
  } catch (const std::system_error&) {
    ::close(own);
    ::close(event);
    throw;
  }
  return event;
}

void signal_when_orphaned(int signal) {
  if (::prctl(PR_SET_PDEATHSIG, signal) == 0) return;
  static std::atomic<pid_t> watched{0};  // a fork has no such thread
  if (watched.exchange(::getpid()) == ::getpid()) return;
  const signals_blocked blocked;
  std::thread([signal, parent = ::getppid()] {
    while (::getppid() == parent) std::this_thread::sleep_for(kLookForParent);
    ::kill(::getpid(), signal);
  }).detach();
}

bool adopt_orphans() noexcept { return ::prctl(PR_SET_CHILD_SUBREAPER, 1) == 0; }

std::string signal_name(int signal) {
  for (const auto& [number, name] : kSignalNames) {
    if (number == signal) return name;
  }
  return "signal " + std::to_string(signal);
}

}  // namespace leveret::core::os
