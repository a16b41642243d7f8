/// URLs with redis:// and rediss://.
#pragma once

#include <cstdint>
#include <string>

namespace leveret::core::redis {

/// Server and login: `redis[s]://[[user]:password@]host[:port][/db]`, with TLS also `?verify=none`.
struct endpoint {
  bool tls = false;
  bool verify = true;  ///< of the server's certificate and name; `verify=none` disables it, and `where` says so
  std::string host = "localhost";
  std::uint16_t port = 6379;
  std::string user;      ///< empty: the server's default user
  std::string password;  ///< empty: none
  std::uint32_t database = 0;

  /// For people. Never contains the user or password.
  [[nodiscard]] std::string where() const;
};

[[nodiscard]] bool is_redis_url(const std::string& url);

/// Decodes percent-encoding in user, password and host. Throws std::invalid_argument for any other form. The error
/// never repeats the user or password.
[[nodiscard]] endpoint parse_url(const std::string& url);

}  // namespace leveret::core::redis
