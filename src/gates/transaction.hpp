/// Changes of gates that belong together. The row of each gate is read once, and written once at the end.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "gates/rows.hpp"

namespace leveret::core {

/// End it with `finish_changes` (apply.hpp). References to its gates stay valid as long as it exists.
class gate_transaction {
 public:
  gate_transaction(const gate_tables& tables, unix_ms time) : rows(tables), now(time) {}

  /// For changing it. Null if there is no such gate.
  [[nodiscard]] gate_row* find(const std::string& name);
  [[nodiscard]] gate_row& find_or_create(const kept_gate& kept);
  /// For reading only, which saves the write.
  [[nodiscard]] std::optional<gate_row> peek(const std::string& name) const;

  /// Takes a message from its gate. The caller deletes the message.
  void remove(const parked_row& p);
  /// Takes a message from its gate, and adds it to `leaving`.
  void let_out(parked_row p);
  /// Makes the leaving messages ready, and writes the gates.
  void write();

  const gate_tables rows;
  const unix_ms now;
  std::set<std::string> filled;  ///< gates that got entries
  std::set<std::string> limits;  ///< gates whose permits or waiting messages have changed
  std::vector<parked_row> leaving;

 private:
  [[nodiscard]] bool is_unused(const gate_row& g) const;

  std::map<std::string, std::optional<gate_row>> gates_;
};

}  // namespace leveret::core
