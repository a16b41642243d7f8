/// The numbered steps that make the tables of schema.hpp, and the indexes that are added to older files.
///
/// `user_version` is the last migration that a program must know to use the file. Later migrations only add, and
/// earlier releases work next to them. The table `migration` lists all that a file has.
///
/// A new migration adds only tables while release edc07ad may use the file: that release inserts into the tables of
/// gates without naming columns, and its `recover` loses rows with a further column.
#pragma once

#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite {

/// Runs all migrations on an empty file, in the caller's transaction. Throws database_error.
void create_tables(connection& db);
/// Runs those up to kSchemaVersion that the file lacks, in one transaction. Throws database_error.
void run_needed_migrations(connection& db);
/// Runs the later ones in one transaction, and then builds each missing index. If the file is locked, damaged or on a
/// full disk, it leaves the rest to the next program that opens the file.
void try_additive_migrations(connection& db);

}  // namespace leveret::core::sqlite
