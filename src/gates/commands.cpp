#include "gates/commands.hpp"

#include <memory>

namespace leveret::core {

gate_changes& settlement::changed_gates() {
  if (gates.use_count() != 1) gates = std::make_shared<gate_changes>(gates ? *gates : gate_changes{});
  return const_cast<gate_changes&>(*gates);  // NOLINT(cppcoreguidelines-pro-type-const-cast): it is not shared
}

}  // namespace leveret::core
