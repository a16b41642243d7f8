#include "base/system.hpp"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include <csignal>
#include <cstdlib>
#include <cstring>
#include <string>

namespace leveret::core::system_test {

TEST(system, only_whole_pages_are_discarded) {
  const auto page = static_cast<std::size_t>(sysconf(_SC_PAGESIZE));
  auto* const memory =
      static_cast<char*>(mmap(nullptr, 3 * page, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0));
  std::memset(memory, 'x', 3 * page);
  os::discard_pages(memory + 1, 3 * page - 2);
  // qemu accepts MADV_REMOVE, but does not pass it on to the kernel.
  const char middle = std::getenv("QEMU_LD_PREFIX") == nullptr ? '\0' : 'x';
  EXPECT_EQ(std::string(memory, 3 * page), std::string(page, 'x') + std::string(page, middle) + std::string(page, 'x'));
  munmap(memory, 3 * page);
}

TEST(system, the_errors_of_both_dynamic_linkers_are_read) {
  EXPECT_EQ(os::missing_library("liba.so.1: cannot open shared object file: No such file or directory"), "liba.so.1");
  EXPECT_EQ(os::missing_library("Error loading shared library liba.so.1: No such file (needed by /p.so)"), "liba.so.1");
  EXPECT_EQ(os::missing_symbol("/p.so: undefined symbol: _Z1fv, version A_1"), "_Z1fv");
  EXPECT_EQ(os::missing_symbol("Error relocating /p.so: _Z1fv: symbol not found"), "_Z1fv");
  EXPECT_TRUE(
      os::needs_other_libc("Error loading shared library ld-linux-x86-64.so.2: No such file (needed by /p.so)"));
  EXPECT_TRUE(os::needs_other_libc("libc.musl-x86_64.so.1: cannot open shared object file: No such file or directory"));
  EXPECT_FALSE(os::needs_other_libc("libcurl.so.4: cannot open shared object file: No such file or directory"));
}

TEST(system, signals_have_names_or_numbers) {
  EXPECT_EQ(os::signal_name(SIGSEGV), "SIGSEGV");
  EXPECT_EQ(os::signal_name(40), "signal 40");
}

}  // namespace leveret::core::system_test
