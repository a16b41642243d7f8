/// Finds the host of a URL that takes writes, and logs in there.
#pragma once

#include <chrono>
#include <memory>
#include <string>

#include "transports/postgresql/client/libpq.hpp"
#include "transports/postgresql/client/url.hpp"

namespace leveret::core::postgresql {

struct login {
  std::unique_ptr<pg_conn, void (*)(pg_conn*)> conn{nullptr, nullptr};  ///< null after a failure
  std::string why_not;
  bool is_read_only = false;  ///< the server takes writes, but not from this role
};

/// Blocks, and nothing can interrupt it. `timeout` is for each host, unless the URL has its own.
/// It needs a thread of its own, whose locale it changes.
[[nodiscard]] login connect_to_primary(const address& to, std::chrono::milliseconds timeout);

/// The `connect_timeout` of the URL or the environment, or else `usual`.
[[nodiscard]] std::chrono::milliseconds connect_timeout_of(const address& to, std::chrono::milliseconds usual);

/// Whether a login may have failed only because of a restart or a failover.
[[nodiscard]] bool may_pass(const std::string& why_not);

/// libpq's last error on one line.
[[nodiscard]] std::string last_error(const pg_conn* conn);

}  // namespace leveret::core::postgresql
