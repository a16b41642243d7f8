/// The version of these headers. Plugins with different versions can be in one process, for two reasons: the inline
/// namespace gives their functions and statics different names, and hidden visibility keeps the dynamic linker from
/// merging equal names.
#pragma once

#if __cplusplus < 201703L
#error "leveret needs C++17 or newer: compile with -std=c++17"
#endif
#ifndef __cpp_exceptions
#error "leveret needs exceptions: compile this file without -fno-exceptions"
#endif

#define LEVERET_VERSION_MAJOR 0
#define LEVERET_VERSION_MINOR 1
#define LEVERET_VERSION_PATCH 0
#define LEVERET_VERSION "0.1.0"
#ifndef LEVERET_INLINE_NAMESPACE
#define LEVERET_INLINE_NAMESPACE v0_1
#endif
#define LEVERET_HIDDEN __attribute__((visibility("hidden")))
/// For the few types that users have as members of their own types. If such a type were hidden, g++ would warn about
/// each class that uses it. Their functions are hidden one by one.
#define LEVERET_VISIBLE_TYPE __attribute__((visibility("default")))
