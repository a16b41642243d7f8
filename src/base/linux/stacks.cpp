// The part of system.hpp that reads the stack of a thread in a signal handler.
#include <link.h>
#include <sys/auxv.h>
#include <ucontext.h>
#include <unwind.h>

#include <cstring>

#include "base/system.hpp"

namespace leveret::core::os {
namespace {

struct stack_walk {
  signal_stack& stack;
  bool is_interrupted = false;  // the frames of the signal handler are behind
  int left = 256;               // a stack that has overflowed is long, and a damaged one may be a circle
};

_Unwind_Reason_Code add_frame(_Unwind_Context* frame, void* state) {
  stack_walk& walk = *static_cast<stack_walk*>(state);
  signal_stack& stack = walk.stack;
  int got_signal = 0;
  const std::uintptr_t address = _Unwind_GetIPInfo(frame, &got_signal);
  if (got_signal != 0) {
    walk.is_interrupted = true;
    stack.count = 0;
  }
  if (walk.is_interrupted && address != 0 && stack.count < stack.frames.size()) {
    stack.frames[stack.count++] = got_signal != 0 ? address : address - 1;
  }
  return --walk.left > 0 ? _URC_NO_REASON : _URC_END_OF_STACK;
}

#if defined(__x86_64__)
std::uintptr_t instruction_of(const mcontext_t& registers) {
  return static_cast<std::uintptr_t>(registers.gregs[REG_RIP]);
}
void undo_call(mcontext_t& registers) {
  greg_t caller = 0;
  // NOLINTNEXTLINE(performance-no-int-to-ptr): a register
  std::memcpy(&caller, reinterpret_cast<const void*>(registers.gregs[REG_RSP]), sizeof caller);
  registers.gregs[REG_RIP] = caller - 1;
  registers.gregs[REG_RSP] += static_cast<greg_t>(sizeof caller);
}
#elif defined(__aarch64__)
std::uintptr_t instruction_of(const mcontext_t& registers) { return registers.pc; }
void undo_call(mcontext_t& registers) { registers.pc = registers.regs[30] - 4; }
#else
std::uintptr_t instruction_of(const mcontext_t&) { return 1; }
void undo_call(mcontext_t&) {}
#endif

}  // namespace

code_location locate_code(std::uintptr_t address) noexcept {
  code_location found{nullptr, address};
  const auto search = [](dl_phdr_info* object, std::size_t, void* result) {
    code_location& wanted = *static_cast<code_location*>(result);
    for (std::size_t i = 0; i < object->dlpi_phnum; ++i) {
      const auto& segment = object->dlpi_phdr[i];
      if (segment.p_type != PT_LOAD || wanted.offset - object->dlpi_addr - segment.p_vaddr >= segment.p_memsz) continue;
      // musl names the program by its path, where a deployment may have removed or replaced the file.
      const bool is_program =
          *object->dlpi_name == '\0' || reinterpret_cast<std::uintptr_t>(object->dlpi_phdr) == getauxval(AT_PHDR);
      wanted = {is_program ? kOwnProgram : object->dlpi_name, wanted.offset - object->dlpi_addr};
      return 1;
    }
    return 0;
  };
  dl_iterate_phdr(search, &found);
  return found;
}

void read_signal_stack(const siginfo_t& info, ucontext_t& context, signal_stack& into) {
  mcontext_t& registers = context.uc_mcontext;
  // After a call through an invalid pointer, there is no code at which the unwinder could begin.
  if (info.si_signo == SIGSEGV && reinterpret_cast<std::uintptr_t>(info.si_addr) == instruction_of(registers)) {
    undo_call(registers);
  }
  into.frames[0] = instruction_of(registers);
  into.count = 1;
  stack_walk walk{into};
  _Unwind_Backtrace(&add_frame, &walk);
}

}  // namespace leveret::core::os
