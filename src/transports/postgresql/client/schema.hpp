/// Creates and upgrades the schema, which is in ../sql/, and runs queries for `leveret setup` and `leveret doctor`.
#pragma once

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "transports/postgresql/client/connection.hpp"

namespace leveret::core::postgresql {

/// The SQL that creates or migrates the schema, and gives it the functions and views of this release. It needs no
/// superuser. It is one statement, so it is atomic with or without a transaction around it. `then` is PL/pgSQL that
/// runs at its end. It runs no DDL if the definitions are still as this release has left them.
[[nodiscard]] std::string setup_script(const std::string& schema, const std::string& then);

/// A query with a `warning` for each publication that has the schema's tables, or would get them.
[[nodiscard]] std::string publications_query(const std::string& schema);

using text_rows = std::vector<std::vector<std::optional<std::string>>>;

/// Connects at its first use, and again after an error. Does not create the schema. Its calls block, and throw `error`
/// (broker_unavailable, refused, storage). One thread.
class admin_connection {
 public:
  /// Throws std::invalid_argument.
  explicit admin_connection(const std::string& url) : to_(parse_url(url)) {}

  /// Runs SQL, and returns the rows of its last statement as text. With arguments it is one statement.
  [[nodiscard]] text_rows run(const std::string& sql, const std::vector<std::string>& arguments,
                              std::chrono::milliseconds timeout);
  /// Runs one long statement. Behind a pooler, it has the login's role and time limits.
  void run_outside_transaction(const std::string& sql, std::chrono::milliseconds timeout);
  [[nodiscard]] bool has_pooler(std::chrono::milliseconds timeout);
  void close() { db_.reset(); }

 private:
  text_rows run_as(const std::string& role, const std::string& sql, const std::vector<std::string>& arguments,
                   std::chrono::milliseconds timeout);

  const address to_;
  std::unique_ptr<connection> db_;
};

}  // namespace leveret::core::postgresql
