/// A non-blocking byte stream to a server, plain or TLS: resolve, connect, handshake, read, write. Used on the I/O
/// thread only.
///
/// Why not the sockets of rabbitmq-c: their writes block, without limit when the broker stops reading (rabbitmq-c#780
/// and #519); login and calls block the thread that must send heartbeats; and there are no default CA paths before
/// 0.14. Why not those of hiredis: a timeout applies to a single read only, the name lookup has no timeout, and there
/// is no TLS before 1.0.
#pragma once

#include <sys/socket.h>
#include <sys/uio.h>

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "net/reactor.hpp"

struct ssl_st;
struct ssl_ctx_st;

namespace leveret::core::net {

/// The server to connect to.
struct peer {
  std::string host;
  std::uint16_t port = 0;
  bool tls = false;
  bool verify = true;  ///< whether to check the server's certificate and name
  // PEM files, which are read for each connection. Each may be empty.
  std::string cacertfile = {};  ///< the only authorities to trust
  std::string certfile = {};    ///< the client's certificate, and its chain
  std::string keyfile = {};     ///< its key, unless `certfile` has that too
};

class socket {
 public:
  enum class progress { pending, ready, failed };
  enum class io { some, again, closed };

  socket(reactor& r, peer where);
  ~socket();
  socket(const socket&) = delete;
  socket& operator=(const socket&) = delete;

  /// Starts to resolve and connect. Calls `wake` on the I/O thread when the name is resolved; then call `advance`.
  void open(std::function<void()> wake);
  /// Continues to connect. Call it when `descriptor` is ready. If it fails, `error` gives the cause.
  [[nodiscard]] progress advance();
  /// The poll events that `advance`, or a read or write that returned `again`, waits for.
  [[nodiscard]] short wanted() const noexcept { return wanted_; }
  [[nodiscard]] int descriptor() const noexcept { return descriptor_; }
  [[nodiscard]] const std::string& error() const noexcept { return error_; }
  /// Whether a server has accepted the TCP connection.
  [[nodiscard]] bool has_reached_server() const noexcept { return stage_ >= stage::handshaking; }

  /// One read or write, as far as possible without blocking. If it returns `closed`, `error` gives the cause.
  [[nodiscard]] io read(const iovec* parts, int count, std::size_t& size);
  [[nodiscard]] io write(const iovec* parts, int count, std::size_t& size);
  /// Whether there is buffered input that polling `descriptor` does not report.
  [[nodiscard]] bool holds_input() const noexcept;
  /// Whether a read of this size has emptied the socket, so that another one before the next poll() would be wasted.
  [[nodiscard]] bool was_all(std::size_t size) const noexcept { return tls_ == nullptr && size < 4096; }
  void close();

 private:
  struct address {
    sockaddr_storage bytes{};
    socklen_t size = 0;
    int family = 0;
  };
  struct lookup;  // shared with the thread that asks the name server

  [[nodiscard]] progress connect_next();
  [[nodiscard]] progress start_tls();
  [[nodiscard]] progress handshake();
  [[nodiscard]] io tls_ended(int result, const char* verb);

  reactor& reactor_;
  const peer where_;
  enum class stage { idle, resolving, connecting, handshaking, open } stage_ = stage::idle;
  std::shared_ptr<lookup> lookup_;
  std::vector<address> addresses_;
  std::size_t next_address_ = 0;
  int descriptor_ = -1;
  short wanted_ = 0;
  std::string error_;
  ssl_ctx_st* context_ = nullptr;
  ssl_st* tls_ = nullptr;
};

}  // namespace leveret::core::net
