// The signal may come inside malloc. So nothing here allocates, which a thread_local of a loaded library would do.
#include "pools/crash_handler.hpp"

#include <pthread.h>
#include <setjmp.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <thread>

#include "base/system.hpp"

namespace leveret::core {
namespace {

constexpr int kCrashSignals[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT, SIGTRAP};
/// Earlier handlers run on it too. Pages that they do not use cost nothing.
constexpr std::size_t kSignalStackBytes = 512u << 10;

struct crash_state {
  std::atomic<const shared_state*> pool{nullptr};
  pid_t process = 0;  // a process that a handler forks must not write to the records
  std::uint32_t first_writer = 0;
  std::atomic<pthread_t>* threads = nullptr;  // of the pool; never freed, because a signal may come at any time
  struct sigaction earlier[NSIG] = {};
  std::atomic<bool> has_recovered{false};

  int python_signal = 0;
  int python_pipe = -1;
  void (*python_handler)(int) = nullptr;

  std::atomic<pthread_t> recording{};  // a lock with its owner; guards the rest, and the records
  std::uint64_t signals = 0;
  sigjmp_buf give_up = {};
  os::signal_stack stack;
} crashes;

struct sigaction action_of(int signal) {
  struct sigaction now{};
  sigaction(signal, nullptr, &now);
  return now;
}

/// Runs code that follows pointers in memory that may be damaged. A second signal ends only that code.
template <class Read>
void read_carefully(const Read& read) {
  if (sigsetjmp(crashes.give_up, 1) == 0) read();
}

void write_native_frames(shared_crash& record) {
  constexpr std::size_t kNumberBytes = 20;
  for (std::size_t i = 0; i < crashes.stack.count; ++i) {
    const os::code_location code = os::locate_code(crashes.stack.frames[i]);
    const std::string_view file = code.file != nullptr ? code.file : "";
    if (record.native_size + kNumberBytes + file.size() + 2 > sizeof record.native) return;
    char* end = record.native + record.native_size;
    end = std::to_chars(end, end + kNumberBytes, code.offset).ptr;
    *end++ = ' ';
    end = std::copy(file.begin(), file.end(), end);
    *end++ = '\n';
    record.native_size = static_cast<std::uint32_t>(end - record.native);
  }
}

void write_python_frames(shared_crash& record) {
  if (crashes.python_signal == 0 || action_of(crashes.python_signal).sa_handler != crashes.python_handler) return;
  const auto read_pipe = [&record] { return read(crashes.python_pipe, record.python, sizeof record.python); };
  while (read_pipe() > 0) continue;  // the rest of an earlier stack
  read_carefully([] { crashes.python_handler(crashes.python_signal); });
  record.python_size = static_cast<std::uint32_t>(std::max<ssize_t>(read_pipe(), 0));
}

/// Returns the calling thread's record, or null if this process has none.
shared_crash* record_signal(int signal, const siginfo_t* info, ucontext_t* context, bool is_fatal) {
  const shared_state* const pool = crashes.pool.load();
  if (pool == nullptr || crashes.process != getpid()) return nullptr;
  const pthread_t self = pthread_self();
  if (crashes.recording.load() == self) siglongjmp(crashes.give_up, 1);
  // Threads outside the pool share the last writer's record.
  const auto thread = std::find(crashes.threads, crashes.threads + pool->header().threads, self) - crashes.threads;
  const std::uint32_t writer = crashes.first_writer + static_cast<std::uint32_t>(thread);
  shared_crash& record = pool->crash(writer);
  if (record.fatal_signal.load() != 0) return nullptr;
  // Before the lock, because another thread's crash may end the process meanwhile.
  record.line = pool->writer(writer).running.load();
  if (is_fatal) record.fatal_signal = signal;

  for (pthread_t none{}; !crashes.recording.compare_exchange_weak(none, self); none = {}) std::this_thread::yield();
  record.unhandled = ++crashes.signals;
  record.native_size = record.python_size = 0;
  if (info != nullptr && context != nullptr) {  // a later handler may call this one without them
    const mcontext_t registers = context->uc_mcontext;
    crashes.stack.count = 0;
    read_carefully([&] { os::read_signal_stack(*info, *context, crashes.stack); });
    context->uc_mcontext = registers;
    read_carefully([&] { write_native_frames(record); });
  }
  // That takes hundreds of system calls, and a runtime that recovers may get thousands of signals a second.
  if (is_fatal || !crashes.has_recovered) write_python_frames(record);
  crashes.recording = pthread_t{};
  return &record;
}

/// Calls a handler as the kernel would.
void call_earlier(const struct sigaction& earlier, int signal, siginfo_t* info, void* context) {
  const auto has = [&earlier](auto flag) { return (earlier.sa_flags & static_cast<int>(flag)) != 0; };
  sigset_t blocked = earlier.sa_mask;
  if (!has(SA_NODEFER)) sigaddset(&blocked, signal);
  pthread_sigmask(SIG_BLOCK, &blocked, nullptr);
  if (has(SA_RESETHAND)) std::signal(signal, SIG_DFL);
  has(SA_SIGINFO) ? earlier.sa_sigaction(signal, info, context) : earlier.sa_handler(signal);
}

void on_crash_signal(int signal, siginfo_t* info, void* context) {
  const int saved = errno;
  const struct sigaction& earlier = crashes.earlier[signal];
  const bool is_fatal = earlier.sa_handler == SIG_DFL || earlier.sa_handler == SIG_IGN;
  // First, because a crash reporter does not return.
  shared_crash* const record = record_signal(signal, info, static_cast<ucontext_t*>(context), is_fatal);
  if (is_fatal) {
    std::signal(signal, SIG_DFL);
    (void)raise(signal);
    return;
  }
  errno = saved;
  call_earlier(earlier, signal, info, context);
  // A reporter that returns has changed the action, so that the next signal is fatal. `abort` does that itself.
  if (record == nullptr || signal == SIGABRT || action_of(signal).sa_sigaction != on_crash_signal) return;
  record->unhandled = 0;
  crashes.has_recovered = true;
}

}  // namespace

crash_handler::crash_handler(const shared_state& state, std::uint32_t child) {
  crashes.process = getpid();
  crashes.first_writer = state.first_writer(child);
  crashes.threads = new std::atomic<pthread_t>[state.header().threads]();
  crashes.pool = &state;
  struct sigaction action{};
  action.sa_sigaction = on_crash_signal;
  sigemptyset(&action.sa_mask);
  action.sa_flags = SA_SIGINFO | SA_ONSTACK | SA_NODEFER | SA_RESTART;
  for (const int signal : kCrashSignals) {
    crashes.earlier[signal] = action_of(signal);  // first, because a runtime's threads may get the signal at once
    sigaction(signal, &action, nullptr);
  }
}

crash_handler::~crash_handler() {
  crashes.pool = nullptr;  // a later handler may still call this one
  for (const int signal : kCrashSignals) {
    if (action_of(signal).sa_sigaction == on_crash_signal) sigaction(signal, &crashes.earlier[signal], nullptr);
  }
}

void record_python_frames(int signal, int pipe) noexcept {
  crashes.python_handler = action_of(signal).sa_handler;
  crashes.python_pipe = pipe;
  crashes.python_signal = signal;
}

crash_scope::crash_scope(std::uint32_t thread) : thread_(thread), stack_(new char[kSignalStackBytes]) {
  stack_t own{};
  own.ss_sp = stack_.get();
  own.ss_size = kSignalStackBytes;
  sigaltstack(&own, &earlier_stack_);
  crashes.threads[thread_] = pthread_self();
}

crash_scope::~crash_scope() {
  crashes.threads[thread_] = pthread_t{};
  sigaltstack(&earlier_stack_, nullptr);
}

}  // namespace leveret::core
