#include "handlers/symbols.hpp"

#include <cxxabi.h>
#include <elf.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <map>
#include <memory>
#include <mutex>
#include <string_view>
#include <typeinfo>

#include "base/system.hpp"

namespace leveret::core {
namespace {

timespec now() noexcept {
  timespec time{};
  clock_gettime(CLOCK_REALTIME, &time);
  return time;
}
const timespec kBegan = now();

/// Whether the file was not changed since this process loaded it.
bool is_as_loaded(const char* path) {
  if (std::string_view(path) == os::kOwnProgram) return true;
  struct stat file{};
  if (stat(path, &file) != 0) return false;
  return std::pair(file.st_ctim.tv_sec, file.st_ctim.tv_nsec) < std::pair(kBegan.tv_sec, kBegan.tv_nsec);
}

template <class T>
bool read_from(std::ifstream& file, std::uint64_t at, T* out, std::size_t count) {
  file.seekg(static_cast<std::streamoff>(at));
  file.read(reinterpret_cast<char*>(out), static_cast<std::streamsize>(count * sizeof(T)));
  return file.good();
}

/// The function at an address of a library or program. Uses the symbol table for debuggers, which has hidden functions
/// too. A stripped file has only those that it exports. Empty if there is none, or if the file has changed.
std::string function_in(const char* path, std::uint64_t address) {
  if (!is_as_loaded(path)) return {};
  std::ifstream file(path, std::ios::binary);
  Elf64_Ehdr header{};
  if (!read_from(file, 0, &header, 1) || std::memcmp(header.e_ident, ELFMAG, SELFMAG) != 0) return {};
  std::vector<Elf64_Shdr> sections(header.e_shnum);
  if (!read_from(file, header.e_shoff, sections.data(), sections.size())) return {};
  for (const Elf64_Shdr& section : sections) {
    if ((section.sh_type != SHT_SYMTAB && section.sh_type != SHT_DYNSYM) || section.sh_link >= sections.size())
      continue;
    std::vector<Elf64_Sym> symbols(section.sh_size / sizeof(Elf64_Sym));
    if (!read_from(file, section.sh_offset, symbols.data(), symbols.size())) return {};
    const auto found = std::find_if(symbols.begin(), symbols.end(), [&](const Elf64_Sym& each) {
      return ELF64_ST_TYPE(each.st_info) == STT_FUNC && address - each.st_value < each.st_size;
    });
    if (found == symbols.end()) continue;
    std::string name;
    file.seekg(static_cast<std::streamoff>(sections[section.sh_link].sh_offset + found->st_name));
    std::getline(file, name, '\0');
    return name;
  }
  return {};
}

struct stack_frame {
  std::string function;  // the linker's name; empty: unknown
  std::string place;     // `work.so+0x1f3b`
};

/// Remembers the result for each address, because a task may fail again and again.
stack_frame frame_at(const code_address& code) {
  constexpr std::size_t kMaxKnown = 4096;
  static std::mutex mutex;
  static std::map<std::pair<std::string, std::uint64_t>, stack_frame> known;
  const std::lock_guard<std::mutex> lock(mutex);
  const std::pair key(code.file, code.offset);
  if (const auto found = known.find(key); found != known.end()) return found->second;
  std::error_code unreadable;
  std::filesystem::path file = code.file;
  if (code.file == os::kOwnProgram) file = std::filesystem::read_symlink(file, unreadable);
  char digits[24];
  std::snprintf(digits, sizeof digits, "%s0x%llx", file.empty() ? "" : "+",
                static_cast<unsigned long long>(code.offset));
  if (known.size() == kMaxKnown) known.clear();
  return known[key] = {function_in(code.file.c_str(), code.offset), file.filename().string() + digits};
}

/// Whether the public headers use this function to call a handler. Frames from there on belong to the worker.
bool is_own(std::string_view function) {
  constexpr std::string_view kVersion = "leveret::v";
  const std::size_t at = function.find(kVersion);
  if (at == std::string_view::npos) return false;
  function.remove_prefix(std::min(function.find("::", at + kVersion.size()), function.size()));
  return function.substr(0, 10) == "::detail::" && function.substr(0, 21) != "::detail::stack_watch";
}

/// The name of a function without parts that the compiler added.
std::string shortened(std::string name) {
  constexpr std::string_view kString =
      "std::__cxx11::basic_string<char, std::char_traits<char>, std::allocator<char> >";
  for (auto at = name.find(kString); at != std::string::npos; at = name.find(kString, at)) {
    name.replace(at, kString.size(), "std::string");
  }
  return name.substr(0, name.find(" [clone "));
}

std::string frame_line(std::string function, const std::string& place) {
  constexpr std::size_t kMaxBytes = 160;
  if (function.size() > kMaxBytes) function.replace(kMaxBytes, std::string::npos, "…");
  return function + (function.empty() ? "" : " in ") + place;
}

}  // namespace

std::vector<std::string> stack_lines(void* const* frames, std::size_t count) {
  constexpr std::size_t kMaxLines = 8;
  std::vector<std::string> lines;
  for (std::size_t i = 0; i < count && frames[i] != nullptr; ++i) {
    // One byte less: after a call that never returns, another function may begin.
    const os::code_location call = os::locate_code(reinterpret_cast<std::uintptr_t>(frames[i]) - 1);
    const stack_frame frame = frame_at({call.file != nullptr ? call.file : "", call.offset});
    if (frame.function == "__cxa_throw" || frame.function == "__cxa_rethrow") {
      lines.clear();  // the runtime's search for a catch block
      continue;
    }
    const std::string function = shortened(demangled(frame.function));
    if (is_own(function)) break;
    lines.push_back(frame_line(function, frame.place));
  }
  if (lines.size() > kMaxLines) lines.resize(kMaxLines);
  std::reverse(lines.begin(), lines.end());
  return lines;
}

std::vector<std::string> crash_lines(const std::vector<code_address>& frames) {
  std::vector<std::string> lines;
  for (const code_address& code : frames) {
    const stack_frame frame = frame_at(code);
    const std::string function = shortened(demangled(frame.function));
    // The compiler may have inlined the handler into its caller, so that place counts too.
    lines.push_back(frame_line(is_own(function) ? "the handler" : function, frame.place));
    if (is_own(function) || function.find("PyEval_EvalFrame") != std::string::npos) break;
  }
  std::reverse(lines.begin(), lines.end());
  return lines;
}

std::string demangled(const std::string& symbol) {
  int status = 0;
  const std::unique_ptr<char, void (*)(void*)> text(abi::__cxa_demangle(symbol.c_str(), nullptr, nullptr, &status),
                                                    &std::free);
  return status == 0 && text ? std::string(text.get()) : symbol;
}

std::string exception_name(const char* type) {
  if (type == nullptr) {
    const std::type_info* const handled = abi::__cxa_current_exception_type();
    if (handled == nullptr) return {};
    type = handled->name();
  }
  std::string name = shortened(demangled(type));
  // Namespaces that programmers do not write: versions of C++ libraries, and the one of the public headers.
  for (const std::string_view hidden : {"__cxx11::", "__1::", "[abi:cxx11]"}) {
    for (auto at = name.find(hidden); at != std::string::npos; at = name.find(hidden, at))
      name.erase(at, hidden.size());
  }
  constexpr std::string_view kOwn = "leveret::v";
  if (name.compare(0, kOwn.size(), kOwn) == 0) {
    if (const auto end = name.find("::", kOwn.size()); end != std::string::npos)
      name.erase(kOwn.size() - 1, end + 3 - kOwn.size());
  }
  // The class that std::throw_with_nested creates around another one.
  for (const std::string_view around : {"std::_Nested_exception<", "std::__nested<"}) {
    if (name.compare(0, around.size(), around) != 0) continue;
    name = name.substr(around.size(), name.rfind('>') - around.size());
    while (!name.empty() && name.back() == ' ') name.pop_back();
  }
  return name;
}

}  // namespace leveret::core
