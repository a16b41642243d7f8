/// The server that refuses this process a password which it cannot read again (docs/adr/0078). Any thread may use it.
#pragma once

#include <atomic>
#include <cstddef>
#include <functional>
#include <string>

namespace leveret::core {

/// The same in all processes of a worker. `where`: the server's URL without the password.
[[nodiscard]] inline std::size_t server_key(const std::string& where) { return std::hash<std::string>{}(where); }

/// The key of the latest such server, until it accepts a login. 0: none.
inline std::atomic<std::size_t> refusing_server{0};

inline void record_refusal(const std::string& where) { refusing_server = server_key(where); }

inline void record_login(const std::string& where) {
  std::size_t key = server_key(where);
  refusing_server.compare_exchange_strong(key, 0);
}

}  // namespace leveret::core
