/// Finds the host of a URL that takes writes, and logs in there.
#pragma once

#include <chrono>
#include <memory>
#include <string>

#include "transports/postgresql/client/connection.hpp"
#include "transports/postgresql/client/libpq.hpp"
#include "transports/postgresql/client/url.hpp"

namespace leveret::core::postgresql {

/// Why a login has failed. Of several hosts' causes, the last one in this list counts.
enum class login_cause {
  permanent,    ///< such as a wrong database, parameter or certificate
  unreachable,  ///< the name has no address, or nothing answers there
  transient,    ///< as during a restart or a failover
  password,
};

struct login_failed : connection_lost {
  login_failed(const std::string& why, login_cause its_cause) : connection_lost(why), cause(its_cause) {}
  login_cause cause;
};

struct login {
  std::unique_ptr<pg_conn, void (*)(pg_conn*)> conn{nullptr, nullptr};  ///< null after a failure
  std::string why_not;
  bool is_read_only = false;  ///< the server takes writes, but not from this role
  login_cause cause = login_cause::transient;
};

/// Blocks, and nothing can interrupt it. `timeout` is for each host, unless the URL has its own.
/// It needs a thread of its own, whose locale it changes.
[[nodiscard]] login connect_to_primary(const address& to, std::chrono::milliseconds timeout);

/// The `connect_timeout` of the URL or the environment, or else `usual`.
[[nodiscard]] std::chrono::milliseconds connect_timeout_of(const address& to, std::chrono::milliseconds usual);

/// Why a login, or one of the first statements after it, has failed.
[[nodiscard]] login_cause cause_of(const connection_lost& e);
[[nodiscard]] inline bool is_transient(login_cause cause) { return cause == login_cause::transient; }

/// Whether the password is in the URL or the environment. A password file is read again for each login.
[[nodiscard]] bool has_fixed_password(const address& to);

/// libpq's last error on one line.
[[nodiscard]] std::string last_error(const pg_conn* conn);

}  // namespace leveret::core::postgresql
