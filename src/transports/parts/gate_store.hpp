/// Parks jobs, and keeps their steps. src/gates/ has the rules.
#pragma once

#include <vector>

#include "gates/commands.hpp"
#include "gates/queries.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core::parts {

class gate_store : public part {
 public:
  /// The changes are durable when `then` is called. After a failure they may have been made, and may be repeated.
  virtual void change_gates(gate_changes changes, reply<gate_answer> then) = 0;
  /// The answer is sorted by name. A gate that has expired may still be there.
  virtual void read_gates(gate_query query, reply<std::vector<gate_info>> then) = 0;
  virtual void read_entries(entry_query query, reply<entry_page> then) = 0;
};

}  // namespace leveret::core::parts
