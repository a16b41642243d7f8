#include "transports/postgresql/client/url.hpp"

#include <algorithm>
#include <charconv>
#include <iterator>
#include <stdexcept>
#include <utility>

#include "base/url_text.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr std::string_view kNameSigns = "abcdefghijklmnopqrstuvwxyz_0123456789";
constexpr std::size_t kMaxSchema = 63;
/// All but the first two are those of dj-database-url and django-environ.
constexpr std::string_view kSchemes[] = {"postgresql", "postgres",  "postgis",     "pgsql",
                                         "psql",       "timescale", "timescalegis"};
/// Parameters for the pools, caches and tables of an application's own driver, and the marks that providers add.
constexpr std::string_view kOfOtherDrivers[] = {"async_fallback",
                                                "command_timeout",
                                                "conn_health_checks",
                                                "conn_max_age",
                                                "connection_limit",
                                                "encoding",
                                                "pgbouncer",
                                                "pool",
                                                "pool_timeout",
                                                "prepare_threshold",
                                                "prepared_statement_cache_size",
                                                "prepared_statements",
                                                "search_path",
                                                "socket_timeout",
                                                "statement_cache_size",
                                                "supa",
                                                "uselibpqcompat",
                                                "workaround"};

[[noreturn]] void refuse_url(const std::string& why) {
  throw std::invalid_argument("cannot use the PostgreSQL URL: " + why +
                              "; the form is postgresql://user:password@host:port/database?schema=name");
}

bool has_only(std::string_view text, std::string_view signs) {
  return text.find_first_not_of(signs) == std::string_view::npos;
}

/// A '%' without two hexadecimal digits stays, because people paste passwords without escaping them.
std::string unescaped(std::string_view text) {
  std::string out = percent_decoded(text).text;
  if (out.find('\0') != std::string::npos) refuse_url("it contains a zero byte");
  return out;
}

/// The first '?' that is followed by `name=`. Others may be part of a password.
std::size_t start_of_query(std::string_view text) {
  for (std::size_t at = text.find('?'); at != std::string_view::npos; at = text.find('?', at + 1)) {
    const std::size_t end = text.find_first_not_of(kNameSigns, at + 1);
    if (end != std::string_view::npos && end > at + 1 && text[end] == '=') return at;
    if (text.find('@', at) == std::string_view::npos) return at;
  }
  return text.size();
}

void read_hosts(std::string_view list, address& out) {
  std::string hosts;
  std::string ports;
  for (const char* comma = ""; !list.empty(); comma = ",") {
    std::string_view rest = take_until(list, ',');
    std::string_view host;
    if (rest.substr(0, 1) == "[" && rest.find(']') != std::string_view::npos) {
      host = take_until(rest, ']').substr(1);
      if (rest.substr(0, 1) == ":") rest.remove_prefix(1);
    } else {
      host = take_until(rest, ':');
    }
    if (!has_only(rest, "0123456789")) {
      refuse_url("its port is not a number. In a password, write ? as %3F; put an IPv6 address in brackets");
    }
    hosts.append(comma).append(unescaped(host));
    ports.append(comma).append(rest);
  }
  if (!has_only(hosts, ",")) out.settings.emplace_back("host", hosts);
  if (!has_only(ports, ",")) out.settings.emplace_back("port", ports);
}

/// SQLAlchemy repeats the parameter `host`, and allows a port in it.
void read_host_parameters(const std::vector<std::string>& hosts, address& out) {
  std::string list;
  for (const std::string& host : hosts) list.append(list.empty() ? "" : ",").append(host);
  if (list.empty()) return;
  const bool has_port = list.front() == '[' || (list.front() != '/' && std::count(list.begin(), list.end(), ':') == 1);
  if (hosts.size() > 1 || has_port) return read_hosts(list, out);
  out.settings.emplace_back("host", list);
}

void read_parameter(const std::string& name, const std::string& value, address& out) {
  if (name == "schema") {
    out.schema = value;
  } else if (name == "role") {
    out.role = "\"";
    for (const char c : value) out.role.append(c == '"' ? 2 : 1, c);
    out.role += '"';
  } else if (name == "pooler") {
    if (value != "session") refuse_url("pooler can only be session; leave it out for other poolers");
    out.keeps_session = true;
  } else if (name == "poll_ms") {
    int ms = 0;
    std::from_chars(value.data(), value.data() + value.size(), ms);
    if (!has_only(value, "0123456789") || ms < 20 || ms > 5000) refuse_url("poll_ms must be from 20 to 5000");
    out.poll = std::chrono::milliseconds(ms);
  } else if (name == "ssl") {
    const bool is_on = value == "true" || value == "True" || value == "1";
    const bool is_off = value == "false" || value == "False" || value == "0";
    out.settings.emplace_back("sslmode", is_on ? "require" : is_off ? "disable" : value);
  } else if (std::count(std::begin(kOfOtherDrivers), std::end(kOfOtherDrivers), name) == 0) {
    out.settings.emplace_back(name, value);
  }
}

void read_query(std::string_view query, address& out) {
  std::vector<std::string> hosts;
  for (char separator = '?'; !query.empty();) {
    const std::string_view pair = take_until(query, '&');
    std::string_view value = pair;
    const std::string name(take_until(value, '='));
    if (pair.empty()) continue;
    const bool is_of_jdbc = name == "currentSchema";
    // Python's urlencode writes a space as '+'. In other parameters, such as passwords, it must stay.
    std::string spaced(value);
    if (name == "options" && spaced.find("-c+") != std::string::npos) {
      std::replace(spaced.begin(), spaced.end(), '+', ' ');
    }
    if (!is_of_jdbc && (name.size() == pair.size() || name.empty() || !has_only(name, kNameSigns))) {
      refuse_url("a parameter is not name=value with a name in lower case. In a value, write & as %26");
    }
    const bool is_password = name.find("password") != std::string::npos || name.find("secret") != std::string::npos;
    const bool is_hidden = is_password || name.rfind("scram_", 0) == 0;  // SCRAM keys are base64, without an '@'
    // The '@' may end a password that has "?name=" in it.
    if (!is_password && name != "user" && value.find('@') != std::string_view::npos) {
      refuse_url("a parameter has an @. In a password, write ? as %3F; in a parameter, write @ as %40");
    }
    if (is_of_jdbc) continue;
    name == "host" ? hosts.push_back(unescaped(value)) : read_parameter(name, unescaped(spaced), out);
    if (is_hidden) continue;
    out.shown.append(1, std::exchange(separator, '&')).append(pair);
  }
  read_host_parameters(hosts, out);
  if (out.schema.empty() || out.schema.size() > kMaxSchema || !has_only(out.schema, kNameSigns)) {
    refuse_url("its schema is invalid: use 1 to 63 lower-case letters, digits and '_'");
  }
}

/// Neon has a proxy in front of each server. It shares server processes only under names with "-pooler".
bool is_direct_at_neon(const address& to) {
  bool is_neon = false;
  for (const auto& [name, value] : to.settings) {
    if (value.find("-pooler") != std::string::npos) return false;
    if (name == "host")
      is_neon = value.find(',') == std::string::npos && (value + ',').find(".neon.tech,") != std::string::npos;
  }
  return is_neon;
}

}  // namespace

bool is_postgresql_url(std::string_view url) noexcept {
  const std::size_t end = url.find("://");
  const std::string_view scheme = url.substr(0, std::min(end, url.find('+')));
  return end != std::string_view::npos && std::count(std::begin(kSchemes), std::end(kSchemes), scheme) > 0;
}

address parse_url(std::string_view url) {
  if (!is_postgresql_url(url)) refuse_url("it has another scheme");
  url.remove_prefix(url.find("://") + 3);
  const std::size_t query = start_of_query(url);
  std::string_view rest = url.substr(0, query);
  address out;
  out.read_in = copy_surroundings("PG");
  out.shown = "postgresql://";
  if (const std::size_t at = rest.rfind('@'); at != std::string_view::npos) {
    std::string_view password = rest.substr(0, at);
    const std::string_view user = take_until(password, ':');
    if (!user.empty()) out.settings.emplace_back("user", unescaped(user));
    if (!password.empty()) out.settings.emplace_back("password", unescaped(password));
    out.shown.append(user).append("@");
    rest.remove_prefix(at + 1);
  }
  out.shown += rest;
  read_hosts(take_until(rest, '/'), out);
  if (!rest.empty()) out.settings.emplace_back("dbname", unescaped(rest));
  read_query(url.substr(std::min(query + 1, url.size())), out);
  out.keeps_session = out.keeps_session || is_direct_at_neon(out);
  return out;
}

}  // namespace leveret::core::postgresql
