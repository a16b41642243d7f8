/// Keeps this module from crashing a program that ends. The linker leads two functions of the C++ ABI here, for this
/// module alone, which includes nanobind and the core.
#include "base/system.hpp"

// NOLINTBEGIN(*-reserved-identifier,cert-dcl*,readability-identifier-naming): the linker's names
extern "C" {

// `exit` destroys neither static objects nor those of the main thread. uWSGI ends Python from a handler of `exit`,
// which would run after their destructors.
int __real___cxa_thread_atexit(void (*destroy)(void*), void* object, void* library);
[[gnu::used]] int __wrap___cxa_atexit(void (* /*destroy*/)(void*), void* /*object*/, void* /*library*/) { return 0; }
[[gnu::used]] int __wrap___cxa_thread_atexit(void (*destroy)(void*), void* object, void* library) {
  return leveret::core::os::is_main_thread() ? 0 : __real___cxa_thread_atexit(destroy, object, library);
}
}
// NOLINTEND(*-reserved-identifier,cert-dcl*,readability-identifier-naming)
