// The part of system.hpp that reads the errors of the dynamic linkers of glibc and musl.
#include <string_view>

#include "base/system.hpp"

namespace leveret::core::os {
namespace {

std::string word_before(const std::string& text, std::string_view end) {
  const std::size_t at = text.find(end);
  if (at == std::string::npos) return {};
  const std::size_t begin = text.rfind(' ', at) + 1;
  return text.substr(begin, at - begin);
}

std::string word_after(const std::string& text, std::string_view start) {
  const std::size_t at = text.find(start);
  if (at == std::string::npos) return {};
  const std::size_t begin = at + start.size();
  return text.substr(begin, text.find_first_of(",: \t", begin) - begin);
}

}  // namespace

std::string missing_library(const std::string& error) {
  return word_before(error, ": cannot open shared object file") + word_after(error, "Error loading shared library ");
}

std::string missing_symbol(const std::string& error) {
  return word_after(error, "undefined symbol: ") + word_before(error, ": symbol not found");
}

bool needs_other_libc(const std::string& error) {
  const std::string library = missing_library(error);
  // glibc's libc.so is a script for the linker, and musl's is the library.
  return library.rfind("ld-linux", 0) == 0 || library.rfind("libc.musl-", 0) == 0 || library == "libc.so" ||
         error.find("/libc.so: invalid ELF header") != std::string::npos;
}

}  // namespace leveret::core::os
