// What a child does before it loads its tasks. Part of child.hpp.
#include <unistd.h>

#include <csignal>
#include <cstddef>
#include <stdexcept>

#include "base/system.hpp"
#include "pools/child.hpp"
#include "pools/stop_signals.hpp"

namespace leveret::core {

void follow_parent(int memory) {
  os::enlarge_stacks();
  os::signal_when_orphaned(SIGKILL);
  pid_t parent = 0;
  if (pread(memory, &parent, sizeof parent, offsetof(shared_header, parent)) != sizeof parent || getppid() != parent) {
    throw std::runtime_error("cannot join the pool: its worker has ended");
  }
  leave_signals_to_parent();
}

bool wait_to_load(int memory, std::uint32_t index) {
  if (index == 0) return true;
  const shared_state state(dup(memory));
  const shared_header& h = state.header();
  while (h.may_load.load(std::memory_order_seq_cst) == 0) os::futex_wait(h.may_load, 0);
  return h.closed.load(std::memory_order_seq_cst) == 0;
}

}  // namespace leveret::core
