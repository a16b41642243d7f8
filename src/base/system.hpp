/// All that Leveret needs from the system beyond POSIX and ELF (docs/adr/0071-one-seam-for-the-system.md). `linux/`
/// implements it, for glibc and musl. Sandboxes and older kernels refuse some calls, so each function says what it does
/// then. All are thread-safe.
#pragma once

#include <signal.h>
#include <sys/types.h>

#include <array>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

namespace leveret::core::os {

/// Repeats a system call while signals interrupt it.
template <class Call>
auto uninterrupted(const Call& call) {
  for (;;) {
    const auto result = call();
    if (result != -1 || errno != EINTR) return result;
  }
}

// ---- waking ----

/// Returns a descriptor that is readable while the event is set. Throws std::runtime_error with the remedy.
[[nodiscard]] int make_event();
/// Neither blocks. Safe in a signal handler.
void set_event(int event) noexcept;
void clear_event(int event) noexcept;

/// Sleeps while a word in shared memory is `value`, for at most `milliseconds` (0: forever). It may return early.
/// Returns true if a signal was the reason.
bool futex_wait(const std::atomic<std::uint32_t>& word, std::uint32_t value, std::uint32_t milliseconds = 0) noexcept;
void futex_wake(const std::atomic<std::uint32_t>& word, int sleepers) noexcept;
/// The same, but only those sleepers are woken that have one of `bits`.
void futex_wait_for_bits(const std::atomic<std::uint32_t>& word, std::uint32_t value, std::chrono::nanoseconds time,
                         std::uint32_t bits) noexcept;
void futex_wake_bits(const std::atomic<std::uint32_t>& word, std::uint32_t bits) noexcept;

// ---- memory and files ----

/// Returns an empty file in memory, or -1 and errno. A temporary file would end the process when its disk is full.
[[nodiscard]] int memory_file(const char* name, bool is_inherited) noexcept;
/// Frees the whole pages in a part of a shared mapping, if the system can.
void discard_pages(char* begin, std::size_t bytes) noexcept;
void keep_out_of_core_dumps(void* begin, std::size_t bytes) noexcept;
/// Frees a part of a file, which keeps its size. Returns false if the system cannot.
[[nodiscard]] bool punch_hole(int file, off_t from, off_t bytes) noexcept;

/// A path that opens the file of a descriptor again. Safe in a forked child. Opening it fails without /proc.
[[nodiscard]] std::array<char, 32> path_of_descriptor(int descriptor) noexcept;
/// Whether this process has a file open. False without /proc.
[[nodiscard]] bool has_open(const std::string& path);
/// The process that has a POSIX write lock on a byte of a file. 0 if that is not known.
[[nodiscard]] pid_t holder_of_lock(const std::string& path, off_t byte);
/// The kernel's number for the kind of a folder's file system. 0 if it is not known.
[[nodiscard]] std::uint64_t file_system_number(const std::string& folder) noexcept;
/// Its name: "fuse.sshfs", "fuseblk". Empty without /proc.
[[nodiscard]] std::string file_system_name(const std::string& folder);
/// Whether something is mounted at exactly this path.
[[nodiscard]] bool is_mount_point(const std::string& path);

// ---- threads ----

/// Gives all later threads of the process a stack as large as `ulimit -s` says, or 8 MiB if that is unlimited. glibc
/// does about the same by itself, but musl gives 128 KiB. Never makes stacks smaller. Returns their size.
std::size_t enlarge_stacks() noexcept;
/// Names the calling thread for debuggers and `top`.
void name_thread(const std::string& name) noexcept;
[[nodiscard]] bool is_main_thread() noexcept;

// ---- processes ----

/// Returns a descriptor that is readable once a child has ended, and does not reap it. Where there is no call for that,
/// a thread waits. Throws std::runtime_error.
[[nodiscard]] int watch_child(pid_t child);
/// Sends the calling process a signal when the thread that started it ends. Where the system cannot, a thread looks
/// five times a second whether the parent process is still there.
void signal_when_orphaned(int signal);
/// Makes this process the parent of all orphans below it. Returns false if the system cannot.
[[nodiscard]] bool adopt_orphans() noexcept;
/// The processes of a session, without its leader. Empty without /proc.
[[nodiscard]] std::vector<pid_t> followers_of(pid_t leader);
/// The memory that a process uses and does not share. 0 without /proc.
[[nodiscard]] std::uint64_t resident_bytes(pid_t pid);
/// "python3", or "python3, stopped". Empty without /proc.
[[nodiscard]] std::string describe_process(pid_t pid);
/// "SIGSEGV", or "signal 40".
[[nodiscard]] std::string signal_name(int signal);
/// What `waitpid` reports for a process that this signal has killed.
[[nodiscard]] constexpr int status_for_signal(int signal) noexcept { return signal; }

/// The file that this process runs, even after another has taken its name. Opening it fails without /proc.
inline constexpr const char* kOwnProgram = "/proc/self/exe";
/// The command line of this process. Empty without /proc.
[[nodiscard]] std::vector<std::string> own_arguments();

// ---- stacks ----

struct code_location {
  const char* file;       ///< a library or `kOwnProgram`; null: the code was generated, or there is none
  std::uintptr_t offset;  ///< as addr2line takes it; without a file, the address
};
/// Does not allocate, so a signal handler may call it.
[[nodiscard]] code_location locate_code(std::uintptr_t address) noexcept;

struct signal_stack {
  std::array<std::uintptr_t, 32> frames{};  ///< an address in the current instruction of each, innermost first
  std::size_t count = 0;
};
/// In a signal handler: reads the stack that the signal has interrupted, or the first signal if its handler has raised
/// this one. With musl, that may be only one frame. It may change the registers in `context`, and may crash on a
/// damaged stack; `into` then has the frames so far.
void read_signal_stack(const siginfo_t& info, ucontext_t& context, signal_stack& into);

// ---- libraries ----

/// The name that a text of `dlerror` misses, or else nothing. There is no code for that.
[[nodiscard]] std::string missing_library(const std::string& error);
[[nodiscard]] std::string missing_symbol(const std::string& error);
/// Whether that text shows that an object for glibc has met musl, or the other way round.
[[nodiscard]] bool needs_other_libc(const std::string& error);

// ---- the machine ----

/// Changes with each start of the machine. Empty without /proc.
[[nodiscard]] std::string boot_id();
/// Whether process ids are those of the machine, and not of a container. False if that is not known.
[[nodiscard]] bool has_machine_wide_pids() noexcept;
/// The cores on which this process may run: its affinity, which a cpuset limits too. If that is refused, all with
/// glibc, and 1 with musl.
[[nodiscard]] std::uint32_t allowed_cores() noexcept;
/// The same, or the CPU quota of its control group, rounded up, if that is less. At least 1. `own` names its control
/// groups, which are mounted below `root`. Only tests pass these.
[[nodiscard]] std::uint32_t usable_cores(const std::string& own = {}, const std::string& root = {});

}  // namespace leveret::core::os
