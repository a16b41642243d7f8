/// Changes of gates as rows of the schema's types (tables.sql).
#pragma once

#include <cstdint>

#include "gates/commands.hpp"
#include "transports/postgresql/client/session.hpp"
#include "transports/postgresql/client/values.hpp"

namespace leveret::core::postgresql {

void add_kept_gate(array& to, const kept_gate& kept);
void add_entry(array& to, std::int64_t ref, const gate_entry& entry);

/// Declares the queues of the messages that are parked or staged.
void declare_queues(const gate_changes& changes, session& db);

/// Why the schema cannot park these messages. Empty if it can, perhaps after an upgrade. `changes` may be null.
[[nodiscard]] std::string cannot_count_costs(const gate_changes* changes, session& db, const address& at);

/// Collects changes for one transaction, apart from `staged` and `opening`. The `ref` of an entry is its index.
class gate_rows {
 public:
  void add(const gate_changes& changes, unix_ms now);
  /// Adds the ends of children, if this is their result.
  void add_ends(const result_chunk& chunk);

  [[nodiscard]] const array& entries() const noexcept { return entries_; }
  /// An array of v1_gate_changes with one element. It is empty if nothing was added.
  [[nodiscard]] array all() const;
  [[nodiscard]] bool is_used() const noexcept { return is_used_; }

 private:
  void add_parked(std::int64_t variant, const parked_message& p, unix_ms now);
  void add_variants(parked_message p, unix_ms now);

  bool is_used_ = false;
  std::int64_t next_ref_ = 0;
  array kept_;
  array entries_;
  array sealed_{array::of::bytes};
  array finished_{array::of::bytes};
  array returned_;
  array parkings_;
  array parked_;
};

}  // namespace leveret::core::postgresql
