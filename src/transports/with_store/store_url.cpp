// The part of results_store.hpp that reads URLs.
#include <algorithm>
#include <stdexcept>
#include <string>
#include <string_view>

#include "base/text.hpp"
#include "base/typed_text.hpp"
#include "base/url_text.hpp"
#include "transports/postgresql/client/url.hpp"
#include "transports/stores/redis/url.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {

broker_and_results split_results(const std::string& url) {
  constexpr std::string_view kParameter = "results=";
  broker_and_results split{url, {}};
  std::size_t at = url.find("?" + std::string(kParameter));
  if (at == std::string::npos) at = url.find("&" + std::string(kParameter), std::min(url.find('?'), url.size()));
  if (at == std::string::npos) return split;
  if (!begins_with(url, "amqp://") && !begins_with(url, "amqps://")) {
    throw std::invalid_argument("cannot use a results store with the broker " + url.substr(0, url.find(':')) +
                                "://…: results= is for RabbitMQ, the others keep results themselves; leave it out, or "
                                "begin the URL with amqp://");
  }
  const std::size_t value = at + 1 + kParameter.size();
  std::size_t end = std::min(url.find('&', value), url.size());
  const std::string_view written = std::string_view(url).substr(value, end - value);
  if (postgresql::is_postgresql_url(written) && written.find('?') != std::string_view::npos) {
    // It is not percent-encoded, so the parameters that follow are its own. One of them may be its password.
    end = url.size();
    split.results = std::string(trimmed(std::string_view(url).substr(value)));
  } else {
    split.results = std::string(trimmed(percent_decoded(written).text));
  }
  // Removes the parameter: "?results=…&x=1" becomes "?x=1", and "?x=1&results=…" becomes "?x=1".
  split.broker = url.substr(0, url[at] == '?' && end < url.size() ? at + 1 : at) +
                 (end < url.size() ? url.substr(url[at] == '?' ? end + 1 : end) : std::string());
  (void)display_results_url(split.results);
  return split;
}

std::string display_results_url(const std::string& url) {
  if (begins_with(url, "sqlite:///") || postgresql::is_postgresql_url(url)) return display_url(url);
  if (redis::is_redis_url(url)) return redis::parse_url(url).where();
  // The message does not repeat the value, which may contain a password.
  throw std::invalid_argument(
      "cannot keep results: the value of results= names neither a SQLite file nor a PostgreSQL or Redis server; write "
      "results=sqlite:///path, results=postgresql://user:password@host:port/database or "
      "results=redis://user:password@host:port/db");
}

}  // namespace leveret::core
