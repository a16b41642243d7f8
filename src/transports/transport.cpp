#include "transports/transport.hpp"

#include <algorithm>
#include <filesystem>
#include <stdexcept>
#include <string>
#include <string_view>
#include <system_error>

#include "base/surroundings.hpp"
#include "base/typed_text.hpp"
#include "transports/postgresql/client/url.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {
namespace {

constexpr const char* kForms =
    "write memory://[name], sqlite:///relative/path, sqlite:////absolute/path, "
    "postgresql://user:password@host:port/database, amqp://user:password@host:port/vhost or amqps://…";

// Hides everything between the scheme and the last '@', even if a '/' or '?' in an unescaped password would end the
// authority. It is better to hide a host than to show part of a password.
std::string without_password(std::string_view scheme, std::string_view rest) {
  std::string shown(scheme);
  shown += "://";
  const std::size_t at = rest.rfind('@');
  if (at != std::string_view::npos) {
    const std::string_view user = rest.substr(0, rest.substr(0, at).find(':'));
    shown += user.substr(0, at);
    rest.remove_prefix(at);
  }
  shown += rest;
  return shown;
}

/// Throws if `rest`, a URL without its scheme, is a list like `a@h1;amqp://a@h2` or `a@h1,a@h2`. All but its last host
/// would count as a part of the login.
void refuse_list(std::string_view rest) {
  const std::string user(rest.substr(0, rest.find_first_of(":@") + 1));
  const std::string_view behind = rest.substr(std::min(rest.find('@'), rest.size()));
  const auto has = [](std::string_view text, const std::string& part) { return text.find(part) != std::string::npos; };
  if (has(rest, "://") || has(behind, "," + user) || has(behind, ";" + user)) {
    throw std::invalid_argument(
        "cannot read the broker's url: it holds a second url or login; write the hosts of a cluster with commas and "
        "one login: amqp://user:password@a,b,c/vhost. A store follows as ?results=URL");
  }
}

}  // namespace

std::size_t bytes_to_store(const settlement& s) {
  constexpr std::size_t kGateRowBytes = 500;  // apart from its data
  std::size_t bytes = 0;
  for (const message& m : s.publish) bytes += m.data.size();
  for (const message& m : s.notices) bytes += m.data.size();
  for (const result_chunk& r : s.results) {
    bytes += r.data.size() + (is_group_reply(r.reply) ? kGateRowBytes * (r.last_line - r.first_line + 1) : 0);
  }
  for (const result_chunk& r : s.records) bytes += r.data.size();
  for (const dead_job& d : s.dead) bytes += d.record.size();
  if (!s.gates) return bytes;
  for (const parked_message& p : s.gates->parked) bytes += p.msg.data.size() + kGateRowBytes;
  return bytes;
}

maybe_failure wrong_facts(const std::vector<fact>& changes, const transport_limits& lim) {
  for (const fact& f : changes) {
    const auto wrong = [&f](const std::string& why) {
      return failure{errc::invalid_argument, "cannot set the fact \"" + f.name.substr(0, 100) + "\": " + why};
    };
    if (f.name.empty() || f.name.size() > kMaxFactName) {
      return wrong("its name has " + std::to_string(f.name.size()) + " bytes; give it one of 1 to " +
                   std::to_string(kMaxFactName));
    }
    if (f.value && f.value->size() > std::min(lim.max_message_bytes, kSmallBytes)) {
      return wrong("its value has " + std::to_string(f.value->size()) + " bytes, the limit is " +
                   std::to_string(std::min(lim.max_message_bytes, kSmallBytes)));
    }
  }
  return std::nullopt;
}

failure ends_no_delay(const std::string& where) {
  return {errc::unsupported,
          "cannot end a delay: " + where + " cannot reach a delayed message; cancel the job, and send it again"};
}

failure keeps_no_gates(const std::string& where, const std::string& doing) {
  return {errc::unsupported, "cannot " + doing + ": " + where +
                                 " has no store for jobs that wait; add ?results=postgresql://… or "
                                 "?results=sqlite:///… to the URL of all workers and senders (Redis may forget jobs)"};
}

std::string display_url(const std::string& url) {
  if (trimmed(url).size() != url.size()) return display_url(std::string(trimmed(url)));
  if (url.find_first_of("\r\n") != std::string::npos) {
    throw std::invalid_argument(
        "cannot read the broker's url: it has a line end inside; if its parts come from a file, save that with Unix "
        "line ends");
  }
  const std::size_t colon = url.find("://");
  if (colon == std::string::npos || colon == 0) {
    // The error does not repeat the text, because even an invalid URL may contain a password.
    throw std::invalid_argument(std::string("cannot read the broker's url: it has no scheme; ") + kForms);
  }
  const std::string_view scheme = std::string_view(url).substr(0, colon);
  const broker_and_results split = split_results(url);
  const std::string_view rest = std::string_view(url).substr(colon + 3);
  if (scheme == "memory") return url;
  if (postgresql::is_postgresql_url(url)) return postgresql::parse_url(url).shown;
  if (scheme == "amqp" || scheme == "amqps") {
    refuse_list(std::string_view(split.broker).substr(colon + 3));
    std::string shown = without_password(scheme, std::string_view(split.broker).substr(colon + 3));
    if (!split.results.empty()) shown += ", results in " + display_results_url(split.results);
    return shown;
  }
  if (scheme == "sqlite") {
    if (rest.size() < 2 || rest.front() != '/' || rest[1] == '?') {
      throw std::invalid_argument("cannot read the broker's url \"" + url +
                                  "\": after sqlite:// comes a slash and the file's path; write "
                                  "sqlite:///relative/path or sqlite:////absolute/path");
    }
    const std::size_t query = rest.find('?');
    const std::string_view path = rest.substr(1, query == std::string_view::npos ? query : query - 1);
    std::error_code failed;
    const std::filesystem::path absolute = std::filesystem::absolute(kept_path(path), failed);
    if (failed) return url;  // there is no working directory: the path as it was given is better than none
    std::string shown = "sqlite:///" + absolute.lexically_normal().string();
    if (query != std::string_view::npos) shown += rest.substr(query);
    return shown;
  }
  if (scheme == "redis" || scheme == "rediss") {
    throw std::invalid_argument(
        "cannot read the broker's url: Redis keeps results for RabbitMQ and is not a broker of jobs; use PostgreSQL "
        "(postgresql://user@host/database, or on Django LEVERET = {\"database\": \"default\"}), SQLite on one machine "
        "(sqlite:///jobs.db), or amqp://host?results=redis://…");
  }
  throw std::invalid_argument("cannot read the broker's url: unknown scheme \"" + std::string(scheme) +
                              "\"; the known ones are memory, sqlite, postgresql, amqp, amqps: " + kForms);
}

}  // namespace leveret::core
