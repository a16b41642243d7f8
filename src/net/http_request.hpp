/// Reads the head of an HTTP/1 request, as far as health checks and Prometheus need it.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

namespace leveret::core::net {

inline constexpr std::size_t kMaxRequestBytes = 64u << 10;

struct http_request {
  enum class form { incomplete, valid, malformed, too_long } is = form::incomplete;
  std::string method = {};
  std::string path = {};    ///< without the query
  std::string accept = {};  ///< the values of all headers `Accept`
};

/// `bytes` are all that a connection has sent so far. What follows the head is ignored.
[[nodiscard]] http_request read_http_request(std::string_view bytes);

}  // namespace leveret::core::net
