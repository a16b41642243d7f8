#include "handlers/plugin.hpp"

#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <exception>
#include <filesystem>
#include <leveret/version.hpp>
#include <memory>
#include <stdexcept>
#include <system_error>
#include <vector>

#include "base/system.hpp"
#include "base/text.hpp"
#include "handlers/plugin_build.hpp"
#include "handlers/registration.hpp"
#include "handlers/symbols.hpp"

namespace leveret::core {

namespace {

[[noreturn]] void refuse(const std::string& source, const std::string& why) {
  throw std::invalid_argument("cannot load plugin " + source + ": " + why);
}

std::string system_text(int code) { return std::generic_category().message(code); }

/// Describes the file if it is not a shared object for this machine, and is empty otherwise. The dynamic linker would
/// only say "invalid ELF header".
std::string what_else(const unsigned char* head, std::size_t size, const std::string& path) {
  for (const char* suffix : {".cpp", ".cc", ".cxx", ".c", ".hpp", ".h"}) {
    if (ends_with(path, suffix)) return "it is a source file; build it first: leveret build " + path;
  }
  if (ends_with(path, ".py")) {
    const std::size_t slash = path.rfind('/') + 1;  // 0 without one
    return "it is Python code; name the app in it: " + path.substr(slash, path.size() - slash - 3) + ":app";
  }
  if (size < EI_NIDENT || std::memcmp(head, ELFMAG, SELFMAG) != 0) {
    return "it is not a shared object; build one from C++ source: leveret build";
  }
  constexpr unsigned char kHere = sizeof(void*) == 8 ? ELFCLASS64 : ELFCLASS32;
  Elf64_Half type = 0;  // at the same place in both ELF classes
  Elf64_Half machine = 0;
  if (size >= EI_NIDENT + sizeof type + sizeof machine) {
    std::memcpy(&type, head + EI_NIDENT, sizeof type);
    std::memcpy(&machine, head + EI_NIDENT + sizeof type, sizeof machine);
  }
#if defined(__x86_64__)
  constexpr Elf64_Half kMachine = EM_X86_64;
#elif defined(__aarch64__)
  constexpr Elf64_Half kMachine = EM_AARCH64;
#else
  const Elf64_Half kMachine = machine;
#endif
  if (head[EI_CLASS] != kHere || machine != kMachine) return "it was built for another kind of processor";
  if (type == ET_REL) return "it is an object file, not linked yet; leveret build makes a plugin of it";
  if (type == ET_EXEC) return "it is a program, not a plugin: run it, or build a plugin from its source: leveret build";
  if (type != ET_DYN) return "it is not a shared object";
  return {};
}

/// Adds a remedy to the dynamic linker's text.
std::string linker_problem(std::string text, const std::string& path) {
  if (text.compare(0, path.size() + 2, path + ": ") == 0) text.erase(0, path.size() + 2);
  if (os::needs_other_libc(text)) {
    return "it was built for another C library (glibc or musl); build it on the system that runs it: leveret build";
  }
  if (const std::string symbol = os::missing_symbol(text); !symbol.empty()) {
    return "it needs \"" + demangled(symbol) +
           "\", which neither it nor its libraries define; build it with the source or library that does: "
           "leveret build FILE… -- -lNAME";
  }
  if (const std::string library = os::missing_library(text); !library.empty()) {
    return "it needs the library " + library +
           ", which was not found; install it, or say where it is: leveret build FILE… -- -Wl,-rpath,FOLDER";
  }
  if (text.find("cannot dynamically load") != std::string::npos) {
    return "it is a program, not a plugin: run it, or build a plugin from its source: leveret build";
  }
  return text;
}

struct descriptor {
  int fd;
  explicit descriptor(int opened) : fd(opened) {}
  descriptor(const descriptor&) = delete;
  descriptor& operator=(const descriptor&) = delete;
  ~descriptor() {
    if (fd >= 0) ::close(fd);
  }
};

void check_file(const std::string& path) {
  // O_NONBLOCK, because opening a FIFO must not wait for its writer.
  const descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
  if (file.fd < 0) refuse(path, system_text(errno));
  struct stat info{};
  if (::fstat(file.fd, &info) != 0) refuse(path, system_text(errno));
  if (!S_ISREG(info.st_mode)) refuse(path, S_ISDIR(info.st_mode) ? "it is a folder" : "it is not a regular file");
  // Its code would run with this worker's rights.
  if ((info.st_mode & S_IWOTH) != 0) refuse(path, "everyone may write to it; chmod o-w it first");
  unsigned char head[64];
  const ssize_t got = ::read(file.fd, head, sizeof head);
  if (got < 0) refuse(path, system_text(errno));
  if (const std::string why = what_else(head, static_cast<std::size_t>(got), path); !why.empty()) refuse(path, why);
}

/// Opens a shared object. If it is linked with libleveret, which is not necessary for plugins, it finds the library
/// next to this code.
void* open_object(const std::string& path) {
  if (void* const handle = ::dlopen(path.c_str(), RTLD_NOW | RTLD_LOCAL)) return handle;
  const std::string why = ::dlerror();
  const std::string library = os::missing_library(why);
  if (library.compare(0, 14, "libleveret.so.") == 0 && ::dlopen(library.c_str(), RTLD_NOW | RTLD_LOCAL) != nullptr) {
    if (void* const handle = ::dlopen(path.c_str(), RTLD_NOW | RTLD_LOCAL)) return handle;
  }
  throw std::runtime_error(why);
}

/// Refuses a path that other users could redirect: no directory on it, or on the symbolic links in it, may be writable
/// for everyone. Directories with the sticky bit (/tmp) are accepted, because users cannot replace each other's files
/// there.
void check_folders(const std::string& path) {
  namespace fs = std::filesystem;
  constexpr int kMaxLinks = 40;  // as in the kernel
  std::error_code failed;
  const fs::path whole = fs::absolute(path, failed).relative_path();
  std::deque<fs::path> names(whole.begin(), whole.end());
  fs::path folder = "/";
  for (int links = 0; !names.empty() && links < kMaxLinks;) {
    const fs::path name = std::move(names.front());
    names.pop_front();
    if (name.empty() || name == ".") continue;
    if (name == "..") {
      folder = folder.parent_path();
      continue;
    }
    struct stat info{};
    if (::stat(folder.c_str(), &info) != 0) refuse(path, system_text(errno));
    if ((info.st_mode & S_IWOTH) != 0 && (info.st_mode & S_ISVTX) == 0) {
      refuse(path, "everyone may write to the folder " + folder.string() +
                       ", and put another file in its place; chmod o-w that folder first");
    }
    const fs::path next = folder / name;
    const fs::path target = fs::read_symlink(next, failed);
    if (failed) {  // not a link
      folder = next;
      continue;
    }
    ++links;
    if (target.is_absolute()) folder = "/";
    const fs::path inside = target.relative_path();
    names.insert(names.begin(), inside.begin(), inside.end());
  }
}

}  // namespace

void register_plugin(const leveret_plugin_info* info, registry& into, const std::string& source) {
  constexpr char kMagic[8] = "leveret";
  if (info == nullptr || std::memcmp(info->magic, kMagic, sizeof kMagic) != 0) {
    refuse(source, "its leveret_plugin is not what LEVERET_TASKS defines");
  }
  if (info->abi_version != LEVERET_ABI_VERSION) {
    // With another version, only the version number can be read.
    refuse(source, "it was built for plugin version " + std::to_string(info->abi_version) + ", this worker (" +
                       LEVERET_VERSION + ") has version " + std::to_string(LEVERET_ABI_VERSION) +
                       "; build it again with this worker's leveret build");
  }
  if (info->size < sizeof(leveret_plugin_info) || info->register_tasks == nullptr) {
    refuse(source, "its leveret_plugin is not what LEVERET_TASKS defines");
  }
  leveret_registry registration{&into, source, 0, {}};
  bool registered = false;
  try {
    registered = info->register_tasks(&host_functions(), &registration) != 0;
  } catch (const std::exception& thrown) {
    refuse(source, std::string("registering its tasks threw: ") + thrown.what());
  } catch (...) {
    refuse(source, "registering its tasks threw an unknown exception");
  }
  if (!registered) {
    refuse(source, registration.refusal.empty() ? "it refused to register its tasks" : registration.refusal);
  }
  if (registration.added == 0) refuse(source, "it registers no task; call tasks.add in its LEVERET_TASKS");
}

namespace {

/// Loads the last of `files` after its libraries, and registers its tasks. `source` is the plugin's name in messages.
void load_objects(const std::vector<std::string>& files, const std::string& source, registry& into) {
  void* handle = nullptr;
  for (const std::string& file : files) {
    try {
      handle = open_object(file);
    } catch (const std::runtime_error& wrong) {
      std::string why = linker_problem(wrong.what(), file);
      if (file != source) why += " (this is the build that the worker began with; start it again for the new one)";
      refuse(source, why);
    }
  }
  // Never closed: handlers and thread-local objects of the plugin may be in use until the process ends.
  const void* symbol = ::dlsym(handle, LEVERET_PLUGIN_SYMBOL);
  if (symbol == nullptr) {
    refuse(
        source,
        "it is a shared object, but no plugin: it defines no leveret_plugin; write LEVERET_TASKS(tasks) {…} in one of "
        "its sources, or link it with -Wl,-u,leveret_plugin if that is in a static library");
  }
  register_plugin(static_cast<const leveret_plugin_info*>(symbol), into, source);
}

}  // namespace

void load_plugin(const std::string& path, registry& into, const std::string& kept) {
  if (const std::vector<std::string> files = replaced_build(kept); !files.empty()) {
    load_objects(files, std::filesystem::absolute(path).lexically_normal(), into);
    return;
  }
  // An absolute path, because dlopen would search the library path for a bare name.
  const std::unique_ptr<char, void (*)(void*)> resolved(::realpath(path.c_str(), nullptr), &std::free);
  if (!resolved) {
    const int code = errno;
    if (code != ENOENT) refuse(path, system_text(code));
    refuse(path, ends_with(path, ".so") ? "there is no such file; build it first: leveret build"
                                        : "there is no such file; a Python app is named module:name, like tasks:app");
  }
  const std::string absolute = resolved.get();
  check_folders(path);
  check_file(absolute);
  load_objects({absolute}, absolute, into);
}

}  // namespace leveret::core
