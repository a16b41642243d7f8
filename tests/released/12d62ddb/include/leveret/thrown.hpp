/// Notes where an exception was thrown that leaves a handler.
///
/// In a catch block the stack is already gone. But before the runtime unwinds it, it searches for the catch block, and
/// asks the type of each `catch` whether it accepts the exception. The type here belongs to an extra `catch` in front
/// of the real one. It notes the stack, and accepts nothing. So an exception that leaves a handler costs about 20 µs
/// more, and everything else costs nothing: exceptions that a handler catches itself, and handlers without exceptions.
/// Works with libstdc++. With other libraries no stack is noted.
#pragma once

#include <leveret/abi.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <leveret/outcome.hpp>
#include <typeinfo>

#if defined(__GLIBCXX__) && defined(__cpp_rtti)

// The functions of <unwind.h>, under other names, because that header belongs to the compiler and not to the standard
// library.
extern "C" int leveret_walk_stack(int (*visit)(void* frame, void* unused), void* unused) __asm__("_Unwind_Backtrace");
extern "C" std::uintptr_t leveret_frame_address(void* frame) __asm__("_Unwind_GetIP");

/// `catch (const leveret_thrown&)` is never entered. The destructor is not defined, so the compiler expects the type's
/// std::type_info elsewhere. The variable below has its name for the linker.
class LEVERET_HIDDEN leveret_thrown {
 public:
  virtual ~leveret_thrown();
};
#else
class leveret_thrown {};
#endif

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

/// Return addresses, innermost first.
struct thrown_stack {
  std::array<void*, 48> frames;
  std::size_t count;
};
/// The stack of the exception that leaves a handler on this thread.
inline thread_local thrown_stack thrown_from{};

#if defined(__GLIBCXX__) && defined(__cpp_rtti)

class stack_watch : public std::type_info {
 public:
  stack_watch() : std::type_info("leveret_thrown") {}

  // NOLINTNEXTLINE(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp): the name that the runtime calls
  bool __do_catch(const std::type_info* type, void** /*object*/, unsigned /*outer*/) const override {
    thrown_from.count = 0;
    if (*type != typeid(rejected) && *type != typeid(retry_requested) && *type != typeid(named_hold))
      leveret_walk_stack(&note, nullptr);
    return false;
  }

 private:
  /// 0: continue with the next frame; 5: stop.
  static int note(void* frame, void* /*unused*/) {
    // NOLINTNEXTLINE(performance-no-int-to-ptr): that is how the runtime gives addresses
    thrown_from.frames[thrown_from.count++] = reinterpret_cast<void*>(leveret_frame_address(frame));
    return thrown_from.count < thrown_from.frames.size() ? 0 : 5;
  }
};
// Its constructor throws nothing, and its symbol has a fixed name.
// NOLINTNEXTLINE(cert-err58-cpp,bugprone-throwing-static-initialization,readability-identifier-naming)
inline const stack_watch watch_of_thrown __asm__("_ZTI14leveret_thrown");

#endif

/// Passes the stack on once, after the exception was described.
inline void tell_stack(const leveret_host* host, leveret_call* call) {
  if (thrown_from.count != 0 && LEVERET_HOST_HAS(host, thrown_at)) {
    host->thrown_at(call, thrown_from.frames.data(), thrown_from.count);
  }
  thrown_from.count = 0;
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
