// Separate from transport.cpp, so that a program that opens a single kind of transport does not link all of them.
#include <array>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>

#include "base/typed_text.hpp"
#include "transports/postgresql/client/url.hpp"
#include "transports/signing.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/results_store.hpp"
#include "transports/with_store/store_gates.hpp"

namespace leveret::core {
namespace {

using open_function = std::unique_ptr<transport> (*)(const std::string&, loop&, const limits&);

struct known_scheme {
  std::string_view name;
  open_function open;
};

constexpr std::array<known_scheme, 5> kSchemes{{
    {"memory", open_memory},
    {"sqlite", open_sqlite},
    {"postgresql", open_postgresql},
    {"amqp", open_rabbitmq},
    {"amqps", open_rabbitmq},
}};

/// Null for Redis, which is not a transport.
std::unique_ptr<transport> open_database(const std::string& url, loop& l, const limits& lim, store_need need) {
  (void)display_results_url(url);  // throws for an invalid URL, without repeating a password
  if (postgresql::is_postgresql_url(url)) return open_postgresql(url, l, lim, need);
  return url.compare(0, 5, "redis") == 0 ? nullptr : open_sqlite(url, l, lim);
}

}  // namespace

std::unique_ptr<results_store> open_results_store(const std::string& url, loop& l, const limits& lim) {
  std::unique_ptr<transport> database = open_database(url, l, lim, store_need::now);
  return database ? results_in(std::move(database)) : open_redis(url, l, lim, store_need::now);
}

std::unique_ptr<transport> with_store(std::unique_ptr<transport> broker, const std::string& url,
                                      std::shared_ptr<const signing_keys> keys, loop& l, const limits& lim,
                                      store_need need) {
  std::unique_ptr<transport> database = open_database(url, l, lim, need);
  if (database && database->get_capabilities().gates) {
    return with_gates(std::move(broker), std::move(database), std::move(keys), l, lim);
  }
  // Signatures are added last, because a message that claims a key may be published under another sender's message id.
  if (keys) broker = with_signatures(std::move(broker), std::move(keys));
  return with_results(std::move(broker), database ? results_in(std::move(database)) : open_redis(url, l, lim, need), l,
                      lim);
}

std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const limits& lim) {
  return open_transport(url, l, lim, store_need::now);
}

std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const limits& lim, store_need need) {
  (void)display_url(url);  // throws for an invalid URL, without repeating a password
  const broker_and_results split = split_results(std::string(trimmed(url)));
  std::shared_ptr<const signing_keys> keys = signing_keys_of_environment();
  const std::string_view scheme = postgresql::is_postgresql_url(split.broker)
                                      ? "postgresql"
                                      : std::string_view(split.broker).substr(0, split.broker.find("://"));
  for (const known_scheme& known : kSchemes) {
    if (known.name != scheme) continue;
    std::unique_ptr<transport> broker = known.open(split.broker, l, lim);
    if (!split.results.empty()) return with_store(std::move(broker), split.results, std::move(keys), l, lim, need);
    return keys ? with_signatures(std::move(broker), std::move(keys)) : std::move(broker);
  }
  // display_url knows the same schemes.
  throw std::invalid_argument("cannot open the broker: no transport for scheme \"" + std::string(scheme) + "\"");
}

}  // namespace leveret::core
