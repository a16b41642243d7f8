/// Reads `postgresql://user:password@host:port,host:port/database?schema=name&sslmode=…`. Leveret splits the URL
/// itself, because libpq's errors quote it with its password.
#pragma once

#include <chrono>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/surroundings.hpp"

namespace leveret::core::postgresql {

struct address {
  /// The schema with Leveret's tables: lower-case letters, digits and '_', so it is safe in SQL.
  std::string schema = "leveret";
  /// The role to act as after the login, as a quoted name of SQL, or empty.
  std::string role;
  /// Whether the URL says that its proxy gives each connection a server process of its own.
  bool keeps_session = false;
  /// How often an idle worker looks for news; 0 if the URL does not say.
  std::chrono::milliseconds poll{0};
  /// libpq's keywords and their values. A later one overrides an earlier one.
  std::vector<std::pair<std::string, std::string>> settings;
  /// The URL without passwords.
  std::string shown;
  /// Those in which the URL was read, so that each later login goes to the same database.
  surroundings read_in;
};

/// Whether the scheme is `postgresql` or one of its other names, perhaps with a driver as SQLAlchemy writes it
/// (`+asyncpg`).
[[nodiscard]] bool is_postgresql_url(std::string_view url) noexcept;

/// Throws std::invalid_argument with a text that never contains a password.
[[nodiscard]] address parse_url(std::string_view url);

}  // namespace leveret::core::postgresql
