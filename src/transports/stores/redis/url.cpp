#include "transports/stores/redis/url.hpp"

#include <limits>
#include <string_view>

#include "base/url_text.hpp"

namespace leveret::core::redis {
namespace {

constexpr url_reader kUrl{"Redis", "redis://user:password@host:port/db, or redis://:password@host"};

void parse_credentials(std::string_view text, endpoint& out) {
  const std::size_t colon = text.find(':');
  // Without a colon it could be a user or a password, and an error must not show a password.
  if (colon == std::string_view::npos) kUrl.refuse("it has something before the '@' and no ':' in it");
  out.user = kUrl.decode(text.substr(0, colon), "user");
  out.password = kUrl.decode(text.substr(colon + 1), "password");
  if (out.password.empty()) kUrl.refuse("its password is empty");
}

}  // namespace

std::string endpoint::where() const {
  std::string out = tls ? "rediss://" : "redis://";
  out += host.find(':') != std::string::npos ? "[" + host + "]" : host;
  out += ":" + std::to_string(port) + "/" + std::to_string(database);
  if (!verify) out += " (certificate NOT verified)";
  return out;
}

bool is_redis_url(const std::string& url) { return url.rfind("redis://", 0) == 0 || url.rfind("rediss://", 0) == 0; }

endpoint parse_url(const std::string& url) {
  endpoint out;
  std::string_view rest = url;
  if (!is_redis_url(url)) kUrl.refuse("it does not begin with redis:// or rediss://");
  out.tls = take_until(rest, ':') == "rediss";
  rest.remove_prefix(2);  // the slashes
  if (rest.find("redis://") != std::string_view::npos || rest.find("rediss://") != std::string_view::npos) {
    kUrl.refuse("it holds a second url (results are kept on one server)");
  }
  // Passwords often contain an unescaped '@', '/', '?' or '#'. So the credentials end at the last '@'.
  if (const std::size_t at = rest.rfind('@'); at != std::string_view::npos) {
    parse_credentials(rest.substr(0, at), out);
    rest.remove_prefix(at + 1);
  }
  if (rest.find('#') != std::string_view::npos) kUrl.refuse("it holds a '#' (write %23)");
  if (const std::size_t question = rest.find('?'); question != std::string_view::npos) {
    const std::string_view parameters = rest.substr(question + 1);
    rest = rest.substr(0, question);
    if (parameters != "verify=none" && parameters != "verify=peer") {
      kUrl.refuse("it has parameters that are not known (there is verify=none, with rediss://)");
    }
    if (!out.tls) kUrl.refuse("verify= is for rediss://");
    out.verify = parameters == "verify=peer";
  }
  kUrl.read_address(take_until(rest, '/'), out.host, out.port);
  if (!rest.empty()) out.database = kUrl.number(rest, std::numeric_limits<std::int32_t>::max(), "db");
  return out;
}

}  // namespace leveret::core::redis
