/// A small HTTP server for health checks and metrics: GET and HEAD, one request for each connection, one thread.
///
/// No client can hold up another or use up memory: sockets do not block, a request has a maximum size, and a new
/// connection takes the place of the oldest.
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <thread>

#include "net/http_request.hpp"

namespace leveret::core::net {

inline constexpr std::size_t kMaxHttpConnections = 64;

struct http_response {
  const char* status;  ///< "200 OK"
  std::string content_type;
  std::string body;
};

class http_server {
 public:
  using handler = std::function<http_response(const http_request&)>;

  /// Listens at `HOST:PORT`, `[HOST]:PORT`, or `:PORT` for all addresses. `respond` is called on the server's
  /// thread. Throws std::invalid_argument with the cause and the remedy.
  http_server(const std::string& address, handler respond);
  ~http_server();
  http_server(const http_server&) = delete;
  http_server& operator=(const http_server&) = delete;

 private:
  void serve() const;

  const handler respond_;
  const int listener_;
  const int stop_;
  std::thread thread_;
};

}  // namespace leveret::core::net
