/// What `examine`, `back_up` and `recover` do with the tables of gates.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/location.hpp"
#include "transports/sqlite/repair/pages.hpp"
#include "transports/sqlite/repair/salvage.hpp"

namespace leveret::core::sqlite {

[[nodiscard]] bool has_gates(connection& db);

/// A sentence for each kind of damage. Rows that an older program has left in `parked` are not damage.
[[nodiscard]] std::vector<std::string> damage_of_gates(connection& db);

/// Adds the readable rows of gates to a file that has the saved messages, in its running transaction. A message that
/// waits for a permit is parked again even if all these rows are lost. Staged messages are left out, because their
/// sender has ended. `last_key` is the highest key in use, and grows.
void restore_gates(page_file& pages, salvage& from, connection& to, std::int64_t& last_key);
/// Hands out the permits that `restore_gates` has left free.
void hand_out_free_permits(const location& at, connection& db);

}  // namespace leveret::core::sqlite
