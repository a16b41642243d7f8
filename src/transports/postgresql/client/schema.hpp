/// Creates and upgrades the schema, which is in ../sql/, and runs queries for `leveret setup` and `leveret doctor`.
#pragma once

#include <chrono>
#include <optional>
#include <string>
#include <vector>

namespace leveret::core::postgresql {

/// The SQL that creates the schema, or replaces its functions and views by those of this release. It must run in one
/// transaction, and needs no superuser.
[[nodiscard]] std::string setup_script(const std::string& schema);

using text_rows = std::vector<std::vector<std::optional<std::string>>>;

/// Connects, runs SQL, and returns the rows of its last statement as text. With arguments it is one statement. Does not
/// create the schema. Blocks. Throws `error` (broker_unavailable, refused, storage) or std::invalid_argument.
[[nodiscard]] text_rows run_sql(const std::string& url, const std::string& sql,
                                const std::vector<std::string>& arguments, std::chrono::milliseconds timeout);

}  // namespace leveret::core::postgresql
