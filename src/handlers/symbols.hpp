/// Readable names for symbols of the C++ ABI.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

namespace leveret::core {

/// The name from which the compiler made `symbol`, or `symbol` itself if it is not such a name.
[[nodiscard]] std::string demangled(const std::string& symbol);

/// The name of an exception's class. `type` is the std::type_info::name() of what was thrown. Null: the exception that
/// this thread is handling, if the same C++ library threw it, and otherwise empty.
[[nodiscard]] std::string exception_name(const char* type);

/// The stack of an exception for people: the functions between the handler's call and the `throw`, innermost last. Each
/// has its place in the file, which addr2line accepts. `frames` are return addresses, innermost first.
[[nodiscard]] std::vector<std::string> stack_lines(void* const* frames, std::size_t count);

/// An `os::code_location` of this process or of one of its children.
struct code_address {
  std::string file;
  std::uint64_t offset = 0;
};
/// The same for a crash, from the handler or from the innermost Python function on.
[[nodiscard]] std::vector<std::string> crash_lines(const std::vector<code_address>& frames);

}  // namespace leveret::core
