#include "handlers/plugin_build.hpp"

#include <fcntl.h>
#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <sstream>
#include <string_view>

#include "base/system.hpp"

namespace leveret::core {

namespace {

namespace fs = std::filesystem;

/// Files up to this size are copied to memory, because `cp` writes new content to the same file, and a descriptor would
/// see it. For larger files the descriptor is enough, because compilers and installers replace the file.
constexpr off_t kMaxCopiedBytes = off_t{32} << 20;

/// A text that differs between two builds in the same place.
std::string stamp_of(const struct stat& info) {
  return std::to_string(info.st_dev) + ',' + std::to_string(info.st_ino) + ',' + std::to_string(info.st_size) + ',' +
         std::to_string(info.st_mtim.tv_sec) + ',' + std::to_string(info.st_mtim.tv_nsec);
}

/// A descriptor that keeps the content of `file`. For a large file, `file` itself.
int kept_content(int file, off_t size) {
  if (size > kMaxCopiedBytes) return file;
  const int copy = os::memory_file("plugin", true);
  if (copy < 0) return file;
  std::vector<char> part(std::size_t{1} << 16);
  ssize_t got = 0;
  do {
    got = ::read(file, part.data(), part.size());
  } while (got > 0 && ::write(copy, part.data(), static_cast<std::size_t>(got)) == got);
  ::close(got == 0 ? file : copy);
  return got == 0 ? copy : file;
}

/// The dynamic section of a shared object. Never reads outside of the file, whatever it contains.
class object_file {
 public:
  object_file(int file, std::size_t size) : size_(size) {
    void* const mapped = ::mmap(nullptr, size, PROT_READ, MAP_PRIVATE, file, 0);
    if (mapped != MAP_FAILED) data_ = static_cast<const std::byte*>(mapped);
  }
  object_file(const object_file&) = delete;
  object_file& operator=(const object_file&) = delete;
  ~object_file() {
    if (data_ != nullptr) ::munmap(const_cast<std::byte*>(data_), size_);  // NOLINT: munmap takes no const
  }

  /// The texts of all entries with one of these tags.
  [[nodiscard]] std::vector<std::string> texts(std::initializer_list<ElfW(Sxword)> tags) const {
    std::vector<std::string> found;
    std::uint64_t names = 0;
    for (const auto& entry : entries()) {
      if (entry.d_tag == DT_STRTAB) names = offset_of(entry.d_un.d_ptr);
    }
    for (const auto& entry : entries()) {
      if (std::find(tags.begin(), tags.end(), entry.d_tag) == tags.end()) continue;
      const std::uint64_t at = names + entry.d_un.d_val;
      if (names == 0 || at >= size_) continue;
      const auto* text = reinterpret_cast<const char*>(data_ + at);  // NOLINT: bytes as text
      found.emplace_back(text, ::strnlen(text, size_ - at));
    }
    return found;
  }

 private:
  template <class T>
  [[nodiscard]] std::vector<T> read(std::uint64_t offset, std::size_t count) const {
    std::vector<T> all;
    if (data_ == nullptr || offset > size_ || count > (size_ - offset) / sizeof(T)) return all;
    all.resize(count);
    if (count != 0) std::memcpy(all.data(), data_ + offset, count * sizeof(T));
    return all;
  }
  [[nodiscard]] std::vector<ElfW(Phdr)> segments() const {
    const auto head = read<ElfW(Ehdr)>(0, 1);
    constexpr unsigned char kHere = sizeof(void*) == 8 ? ELFCLASS64 : ELFCLASS32;
    if (head.empty() || std::memcmp(head[0].e_ident, ELFMAG, SELFMAG) != 0 || head[0].e_ident[EI_CLASS] != kHere) {
      return {};
    }
    return read<ElfW(Phdr)>(head[0].e_phoff, head[0].e_phnum);
  }
  [[nodiscard]] std::vector<ElfW(Dyn)> entries() const {
    for (const auto& each : segments()) {
      if (each.p_type == PT_DYNAMIC) return read<ElfW(Dyn)>(each.p_offset, each.p_filesz / sizeof(ElfW(Dyn)));
    }
    return {};
  }
  [[nodiscard]] std::uint64_t offset_of(std::uint64_t address) const {
    for (const auto& each : segments()) {
      if (each.p_type == PT_LOAD && address >= each.p_vaddr && address - each.p_vaddr < each.p_filesz) {
        return address - each.p_vaddr + each.p_offset;
      }
    }
    return 0;
  }

  const std::byte* data_ = nullptr;
  std::size_t size_;
};

/// The directories of a search path. $ORIGIN is the directory of the file that has the path.
std::vector<std::string> folders_of(const std::string& path, const std::string& origin) {
  std::vector<std::string> folders;
  std::istringstream all(path);
  for (std::string folder; std::getline(all, folder, ':');) {
    for (const std::string_view word : {"${ORIGIN}", "$ORIGIN"}) {
      if (const auto at = folder.find(word); at != std::string::npos) folder.replace(at, word.size(), origin);
    }
    folders.push_back(folder);
  }
  return folders;
}

/// Adds lines with `descriptor stamp path`, dependencies first. `path` is compared again later, and `real` is opened
/// now.
void keep(const std::string& path, const std::string& real, std::vector<std::string>& seen, std::string& lines) {
  if (std::find(seen.begin(), seen.end(), real) != seen.end()) return;
  seen.push_back(real);
  const int file = ::open(real.c_str(), O_RDONLY | O_NONBLOCK);
  if (file < 0) return;
  struct stat info{};
  if (::fstat(file, &info) != 0 || !S_ISREG(info.st_mode) || info.st_size == 0 || (info.st_mode & S_IWOTH) != 0) {
    ::close(file);
    return;
  }
  const int kept = kept_content(file, info.st_size);
  const object_file object(kept, static_cast<std::size_t>(info.st_size));
  const std::string origin = fs::path(real).parent_path();
  for (const std::string& library : object.texts({DT_NEEDED})) {
    for (const std::string& search : object.texts({DT_RPATH, DT_RUNPATH})) {
      for (const std::string& folder : folders_of(search, origin)) {
        const std::string found = fs::path(folder) / library;
        if (::access(found.c_str(), R_OK) == 0) keep(found, found, seen, lines);
      }
    }
  }
  lines += std::to_string(kept) + ' ' + stamp_of(info) + ' ' + path + '\n';
}

}  // namespace

std::string keep_plugin(const std::string& path) {
  std::error_code failed;
  const fs::path real = fs::canonical(path, failed);
  std::string lines;
  std::vector<std::string> seen;
  if (!failed) keep(fs::absolute(path), real, seen, lines);
  return lines;
}

std::vector<std::string> replaced_build(const std::string& kept) {
  std::vector<std::string> files;
  bool replaced = false;
  std::istringstream lines(kept);
  int descriptor = 0;
  std::string stamp;
  std::string path;
  while (lines >> descriptor >> stamp && lines.get() == ' ' && std::getline(lines, path)) {
    ::fcntl(descriptor, F_SETFD, FD_CLOEXEC);  // not inherited by programs that handlers start
    struct stat info{};
    replaced = replaced || ::stat(path.c_str(), &info) != 0 || stamp_of(info) != stamp;
    files.emplace_back(os::path_of_descriptor(descriptor).data());
  }
  return replaced ? files : std::vector<std::string>();
}

}  // namespace leveret::core
