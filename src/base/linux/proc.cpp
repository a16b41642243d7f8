// The part of system.hpp that reads /proc.
#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <charconv>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <memory>
#include <sstream>
#include <string_view>

#include "base/system.hpp"

namespace leveret::core::os {
namespace {

struct close_folder {
  void operator()(DIR* folder) const { ::closedir(folder); }
};
using open_folder = std::unique_ptr<DIR, close_folder>;

/// The session of a process. 0 if it has ended or cannot be read.
pid_t session_of(const std::string& process) {
  std::ifstream file("/proc/" + process + "/stat");
  std::string stat;
  std::getline(file, stat);
  const std::size_t name = stat.rfind(") ");  // it may contain spaces and brackets
  if (name == std::string::npos) return 0;
  char state = 0;
  pid_t parent = 0;
  pid_t group = 0;
  pid_t session = 0;
  std::istringstream fields(stat.substr(name + 2));
  if (!(fields >> state >> parent >> group >> session)) return 0;
  return state == 'Z' || state == 'X' ? 0 : session;
}

struct mount {
  std::string point;
  std::string type;
};

/// The mount that contains `path`.
mount mount_of(const std::string& path) {
  std::ifstream mounts("/proc/self/mountinfo");
  mount best;
  for (std::string line; std::getline(mounts, line);) {
    // 36 35 98:0 /root /mount/point options … - type source …
    std::size_t from = 0;
    for (int field = 0; field < 4 && from != std::string::npos; ++field) from = line.find(' ', from + (field > 0));
    const std::size_t dash = line.find(" - ");
    if (from == std::string::npos || dash == std::string::npos) continue;
    const std::string point = line.substr(from + 1, line.find(' ', from + 1) - from - 1);
    const bool holds =
        point == "/" || path == point || (path.compare(0, point.size(), point) == 0 && path[point.size()] == '/');
    if (!holds || point.size() < best.point.size()) continue;
    best = {point, line.substr(dash + 3, line.find(' ', dash + 3) - dash - 3)};
  }
  return best;
}

}  // namespace

std::array<char, 32> path_of_descriptor(int descriptor) noexcept {
  std::array<char, 32> path{"/proc/self/fd/"};
  std::to_chars(path.data() + std::string_view(path.data()).size(), &path.back(), descriptor);
  return path;
}

bool has_open(const std::string& path) {
  const open_folder all(::opendir("/proc/self/fd"));
  if (all == nullptr) return false;
  char target[4096];
  while (const dirent* entry = ::readdir(all.get())) {
    const ssize_t size = ::readlinkat(::dirfd(all.get()), entry->d_name, target, sizeof target);
    if (size > 0 && std::string_view(target, static_cast<std::size_t>(size)) == path) return true;
  }
  return false;
}

pid_t holder_of_lock(const std::string& path, off_t byte) {
  struct stat about{};
  if (::stat(path.c_str(), &about) != 0) return 0;
  char device[32];
  std::snprintf(device, sizeof device, "%02x:%02x:", major(about.st_dev), minor(about.st_dev));
  // A line looks like "1: POSIX  ADVISORY  WRITE 4711 fe:00:12345 120 120". Locks of open files have no process.
  std::ifstream locks("/proc/locks");
  for (std::string line; std::getline(locks, line);) {
    std::istringstream fields(line);
    std::string number, kind, mode, type, file, last;
    pid_t owner = 0;
    off_t first = 0;
    fields >> number >> kind >> mode >> type >> owner >> file >> first >> last;
    if (kind != "POSIX" || type != "WRITE" || file != device + std::to_string(about.st_ino)) continue;
    if (first <= byte && (last == "EOF" || std::strtoll(last.c_str(), nullptr, 10) >= byte)) return owner;
  }
  return 0;
}

std::string file_system_name(const std::string& folder) { return mount_of(folder).type; }

bool is_mount_point(const std::string& path) {
  // Linux answers this since 5.8. Older versions of musl have no `struct statx`, so these are its words.
  constexpr std::size_t kAttributes = 1;
  constexpr std::size_t kKnownAttributes = 7;
  constexpr std::uint64_t kMountRoot = 0x2000;
  std::array<std::uint64_t, 32> about{};
  const bool is_answered = ::syscall(SYS_statx, AT_FDCWD, path.c_str(), 0, 0, about.data()) == 0;
  if (is_answered && (about[kKnownAttributes] & kMountRoot) != 0) return (about[kAttributes] & kMountRoot) != 0;
  return mount_of(path).point == path;
}

std::vector<pid_t> followers_of(pid_t leader) {
  std::vector<pid_t> found;
  const open_folder all(::opendir("/proc"));
  if (all == nullptr) return found;
  while (const dirent* entry = ::readdir(all.get())) {
    const auto pid = static_cast<pid_t>(std::strtol(entry->d_name, nullptr, 10));
    if (pid <= 0 || pid == leader) continue;
    // Much cheaper than the file, but it also answers for a process that has ended, and a sandbox may refuse it.
    const pid_t session = ::getsid(pid);
    if ((session == leader || session < 0) && session_of(entry->d_name) == leader) found.push_back(pid);
  }
  return found;
}

std::uint64_t resident_bytes(pid_t pid) {
  std::ifstream file("/proc/" + std::to_string(pid) + "/statm");
  std::uint64_t size = 0;
  std::uint64_t resident = 0;
  std::uint64_t shared = 0;
  file >> size >> resident >> shared;
  if (!file || resident < shared) return 0;
  return (resident - shared) * static_cast<std::uint64_t>(::sysconf(_SC_PAGESIZE));
}

std::string describe_process(pid_t pid) {
  std::string described;
  std::ifstream status("/proc/" + std::to_string(pid) + "/status");
  for (std::string line; std::getline(status, line);) {
    if (line.compare(0, 6, "Name:\t") == 0) described = line.substr(6);
    if (line.compare(0, 8, "State:\tT") == 0) described += ", stopped";
  }
  return described;
}

std::string boot_id() {
  std::ifstream file("/proc/sys/kernel/random/boot_id");
  std::string id;
  std::getline(file, id);
  return id;
}

bool has_machine_wide_pids() noexcept {
  constexpr ino_t kFirstNamespace = 0xEFFFFFFC;  // the kernel's number for it
  struct stat found{};
  return ::stat("/proc/self/ns/pid", &found) == 0 && found.st_ino == kFirstNamespace;
}

std::vector<std::string> own_arguments() {
  std::ifstream file("/proc/self/cmdline");
  std::vector<std::string> words;
  for (std::string word; std::getline(file, word, '\0');) words.push_back(word);
  return words;
}

}  // namespace leveret::core::os
