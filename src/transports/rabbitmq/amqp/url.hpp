/// URLs with amqp:// and amqps://.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

namespace leveret::core::rabbitmq {

/// Address and login of one server of a URL:
/// `amqp[s]://[user[:password]@]host[:port][,host[:port]]…[/vhost][?name=value&…]`. docs/production/rabbitmq.md has the
/// parameters.
struct endpoint {
  bool tls = false;
  bool verify = true;  ///< of the server's certificate and name; `verify=none` disables it, and `where` says so
  std::string host = "localhost";
  std::uint16_t port = 5672;
  std::string user = "guest";
  std::string password = "guest";
  std::string vhost = "/";
  std::optional<std::chrono::seconds> heartbeat;
  std::string cacertfile;  ///< as in net::peer, like the next two
  std::string certfile;
  std::string keyfile;
  std::string mechanism;      ///< PLAIN or EXTERNAL; empty if the URL does not choose
  bool has_password = false;  ///< in the URL

  /// For people. Never contains the user or password.
  [[nodiscard]] std::string where() const;
};

/// Returns one or more servers in the URL's order, which differ by host and port. Decodes percent-encoding in user,
/// password, host and vhost. Throws std::invalid_argument for any other form, and for unknown parameters. The error
/// never repeats the user or password.
[[nodiscard]] std::vector<endpoint> parse_url(const std::string& url);

/// For people, as `endpoint::where`: `amqp://a:5672,b:5672/vhost`.
[[nodiscard]] std::string where(const std::vector<endpoint>& servers);

}  // namespace leveret::core::rabbitmq
