/// SQLite writes each page to its log with two system calls. In a synced commit, no other connection reads those pages
/// before the sync. So they can be collected, and written with few calls.
#pragma once

#include <string>

#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite {

/// Runs the statement COMMIT of a connection with `synchronous = FULL`. Pass the same `buffer` each time, which saves
/// allocating it. Throws database_error.
void commit_with_joined_writes(connection& db, statement& commit, std::string& buffer);

}  // namespace leveret::core::sqlite
