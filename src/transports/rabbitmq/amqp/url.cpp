#include "transports/rabbitmq/amqp/url.hpp"

#include <cctype>
#include <cmath>
#include <limits>
#include <string_view>
#include <utility>

#include "base/typed_text.hpp"
#include "base/url_text.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr url_reader kUrl{"RabbitMQ", "amqp://user:password@host:port/vhost"};

std::vector<endpoint> parse_authority(std::string_view text, endpoint out) {
  // Passwords often contain an unescaped '@'. So the last one ends the credentials, as in browsers.
  if (const std::size_t at = text.rfind('@'); at != std::string_view::npos) {
    std::string_view login = text.substr(0, at);
    text.remove_prefix(at + 1);
    out.user = kUrl.decode(take_until(login, ':'), "user");
    out.password = kUrl.decode(login, "password");
    out.has_password = !out.password.empty();
    if (out.user.empty()) kUrl.refuse("its user is empty");
  }
  if (text.find(';') != std::string_view::npos) kUrl.refuse("its hosts are separated by ';' (write a,b,c)");
  const bool several = text.find(',') != std::string_view::npos;
  std::vector<endpoint> servers;
  while (true) {
    const std::size_t comma = text.find(',');
    const std::string_view one = text.substr(0, comma);
    if (several && (one.empty() || one.front() == ':')) kUrl.refuse("one of its hosts is empty");
    endpoint& server = servers.emplace_back(out);
    kUrl.read_address(one, server.host, server.port);
    if (comma == std::string_view::npos) return servers;
    text.remove_prefix(comma + 1);
  }
}

void parse_parameter(std::string_view parameter, endpoint& out) {
  const std::string_view name = take_until(parameter, '=');
  const std::string_view value = parameter;
  if (name == "heartbeat") {
    const double seconds = read_duration(kUrl.decode(value, "heartbeat")).value_or(-1);
    if (seconds < 0 || seconds > std::numeric_limits<std::uint16_t>::max() || seconds != std::floor(seconds)) {
      kUrl.refuse("its heartbeat is not a duration of 1 to 65535 whole seconds, such as 30 or 2min");
    }
    if (seconds == 0) kUrl.refuse("a heartbeat of 0 would leave lost connections unnoticed (give 1 to 65535 seconds)");
    out.heartbeat = std::chrono::seconds(std::lround(seconds));
  } else if (name == "verify" && (value == "none" || value == "peer")) {
    if (!out.tls) kUrl.refuse("verify= is for amqps://");
    out.verify = value == "peer";
  } else if (name == "verify") {
    kUrl.refuse("verify= is peer or none");
  } else if (name == "cacertfile" || name == "certfile" || name == "keyfile") {
    if (!out.tls) kUrl.refuse(std::string(name) + "= is for amqps://");
    std::string& path = name == "cacertfile" ? out.cacertfile : name == "certfile" ? out.certfile : out.keyfile;
    path = with_home(kUrl.decode(value, std::string(name)));
  } else if (name == "auth_mechanism") {
    out.mechanism = value;
    for (char& c : out.mechanism) c = static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
    if (out.mechanism != "PLAIN" && out.mechanism != "EXTERNAL") kUrl.refuse("auth_mechanism= is plain or external");
  } else {
    kUrl.refuse("its parameter \"" + std::string(name) +
                "\" is not known (heartbeat=SECONDS, verify=none, cacertfile=, certfile=, keyfile=, auth_mechanism=)");
  }
}

std::string encode_vhost(const std::string& vhost) {
  static constexpr char kHex[] = "0123456789ABCDEF";
  std::string out;
  for (const char c : vhost) {
    const auto byte = static_cast<unsigned char>(c);
    if (std::isalnum(byte) != 0 || c == '-' || c == '_' || c == '.' || c == '~') {
      out += c;
    } else {
      out += '%';
      out += kHex[byte >> 4];
      out += kHex[byte & 15];
    }
  }
  return out;
}

}  // namespace

std::string where(const std::vector<endpoint>& servers) {
  const endpoint& first = servers.front();
  std::string out = first.tls ? "amqps://" : "amqp://";
  for (const endpoint& each : servers) {
    if (&each != &first) out += ',';
    const bool v6 = each.host.find(':') != std::string::npos;
    out.append(v6 ? "[" : "").append(each.host).append(v6 ? "]:" : ":").append(std::to_string(each.port));
  }
  out += '/';
  // The default vhost "/" is left out of the URL for people.
  if (first.vhost != "/") out += encode_vhost(first.vhost);
  if (!first.verify) out += " (certificate NOT verified)";
  return out;
}

std::string endpoint::where() const { return rabbitmq::where({*this}); }

std::vector<endpoint> parse_url(const std::string& url) {
  endpoint out;
  std::string_view rest = url;
  out.tls = begins_with(url, "amqps://");
  if (!out.tls && !begins_with(url, "amqp://")) kUrl.refuse("it does not begin with amqp:// or amqps://");
  if (out.tls) out.port = 5671;
  rest.remove_prefix(rest.find("//") + 2);
  if (rest.find("://") != std::string_view::npos) {
    kUrl.refuse("it holds a second url (write several hosts of one cluster as user:password@a,b,c)");
  }
  if (rest.find('#') != std::string_view::npos) kUrl.refuse("it holds a '#' (write %23)");
  std::string_view parameters;
  // The credentials may contain an unescaped '?' or '/', so the URL is split behind them.
  const std::size_t at = rest.rfind('@');
  const std::size_t from = at == std::string_view::npos ? 0 : at;
  if (const std::size_t question = rest.find('?', from); question != std::string_view::npos) {
    parameters = rest.substr(question + 1);
    rest = rest.substr(0, question);
  }
  const std::size_t slash = rest.find('/', from < rest.size() ? from : 0);
  const std::string_view authority = rest.substr(0, slash);
  if (slash != std::string_view::npos && slash + 1 < rest.size()) {
    const std::string_view path = rest.substr(slash + 1);
    // Celery writes the virtual host "/" as amqp://host//, and "/shop" as amqp://host//shop.
    if (path.find('/', 1) != std::string_view::npos) kUrl.refuse("its vhost holds a '/' (write %2F)");
    out.vhost = kUrl.decode(path, "vhost");
  }
  while (!parameters.empty()) parse_parameter(take_until(parameters, '&'), out);
  if (out.certfile.empty() && (!out.keyfile.empty() || out.mechanism == "EXTERNAL")) {
    kUrl.refuse("keyfile= and auth_mechanism=external need certfile=");
  }
  return parse_authority(authority, std::move(out));
}

}  // namespace leveret::core::rabbitmq
