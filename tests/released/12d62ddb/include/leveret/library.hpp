/// Finds the library: libleveret.so for programs, and the one of the worker for plugins.
#pragma once

#include <leveret/library.h>

#include <leveret/error.hpp>
#include <leveret/version.hpp>

// A plugin must load without libleveret.so, although its source may contain a `main` for use as a program. So code for
// a shared object (-fPIC; programs have -fPIE or neither) refers to the library weakly. Without the library the
// reference is null, and the worker's is used. In programs the reference is strong, so that the linker reports a
// missing -lleveret.
#if defined(LEVERET_PLUGIN) || (defined(__PIC__) && !defined(__PIE__))
#define LEVERET_LIBRARY_IS_WEAK 1
#pragma weak leveret_get_library
#endif

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// The worker's library, in a plugin that a worker loaded. Set once, before any handler runs.
inline const leveret_library* host_library = nullptr;

/// Null if the code is neither linked with libleveret nor loaded by a worker.
[[nodiscard]] inline const leveret_library* find_library() noexcept {
  if (host_library != nullptr) return host_library;
#ifdef LEVERET_LIBRARY_IS_WEAK
  if (&leveret_get_library == nullptr) return nullptr;
#endif
  return leveret_get_library(LEVERET_ABI_VERSION);
}

/// Throws leveret::unsupported if there is no library, or if it is too old to have `size` bytes of the table.
[[nodiscard]] inline const leveret_library& need_library(std::size_t size = offsetof(leveret_library, new_stop)) {
  const leveret_library* found = find_library();
  if (found == nullptr) {
    throw unsupported("this program is not linked with libleveret " LEVERET_VERSION
                      ": compile it with $(leveret config --cflags --libs), or by leveret build --exe");
  }
  if (found->size < size) {
    throw unsupported(std::string("libleveret ") + found->version +
                      " is older than the headers this was compiled with (" LEVERET_VERSION "): install that version");
  }
  return *found;
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
