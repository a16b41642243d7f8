/// Keeps this module from crashing a program that ends. The linker leads three functions of the C++ ABI here, for this
/// module alone, which includes nanobind and the core.
#include <unistd.h>
#include <unwind.h>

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

// While Python before 3.14 shuts down, it ends each thread that wants its lock with pthread_exit, so any call of Python
// code may unwind the stack. Destructors would run without the lock, and `noexcept` or `catch (...)` would end the
// program. The unwinder asks this function before any of them, and the thread waits here for the end of the process,
// as it does with Python 3.14. Catching is no alternative: it comes after the destructors of the inner functions.
_Unwind_Reason_Code __real___gxx_personality_v0(int version, _Unwind_Action actions, _Unwind_Exception_Class kind,
                                                _Unwind_Exception* thrown, _Unwind_Context* frame);
[[gnu::used]] _Unwind_Reason_Code __wrap___gxx_personality_v0(int version, _Unwind_Action actions,
                                                              _Unwind_Exception_Class kind, _Unwind_Exception* thrown,
                                                              _Unwind_Context* frame) {
  if ((actions & _UA_FORCE_UNWIND) == 0) return __real___gxx_personality_v0(version, actions, kind, thrown, frame);
  for (;;) ::pause();
}
}
// NOLINTEND(*-reserved-identifier,cert-dcl*,readability-identifier-naming)
