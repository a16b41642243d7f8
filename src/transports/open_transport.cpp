// Separate from transport.cpp, so that a program that opens a single kind of transport does not link all of them.
#include <atomic>
#include <string>
#include <utility>

#include "base/typed_text.hpp"
#include "transports/postgresql/client/url.hpp"
#include "transports/refused_login.hpp"
#include "transports/signing.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/deduplication/deduplication.hpp"
#include "transports/with_store/redis/dead_outbox.hpp"
#include "transports/with_store/results_store.hpp"
#include "transports/with_store/sql/sql_store.hpp"

namespace leveret::core {
namespace {

/// `display_url` has refused other schemes.
std::unique_ptr<transport> open_broker(const std::string& url, loop& l, const transport_limits& lim) {
  if (postgresql::is_postgresql_url(url)) return open_postgresql(url, l, lim);
  if (url.rfind("memory:", 0) == 0) return open_memory(url, l, lim);
  return url.rfind("sqlite:", 0) == 0 ? open_sqlite(url, l, lim) : open_rabbitmq(url, l, lim);
}

/// Null for Redis, which is not a transport.
std::unique_ptr<transport> open_database(const std::string& url, loop& l, const transport_limits& lim,
                                         store_need need) {
  (void)display_results_url(url);  // throws for an invalid URL, without repeating a password
  if (postgresql::is_postgresql_url(url)) return open_postgresql(url, l, lim, need);
  return url.compare(0, 5, "redis") == 0 ? nullptr : open_sqlite(url, l, lim);
}

std::unique_ptr<transport> open_all(const std::string& url, loop& l, const transport_limits& lim, store_need need) {
  const broker_and_results split = split_results(std::string(trimmed(url)));
  std::shared_ptr<const signing_keys> keys = signing_keys_of_environment();
  std::unique_ptr<transport> broker = open_broker(split.broker, l, lim);
  if (!split.results.empty()) {
    return with_store(std::move(broker), split.results, owner_of_url(split.broker), std::move(keys), l, lim, need);
  }
  return keys ? with_signatures(std::move(broker), std::move(keys)) : std::move(broker);
}

}  // namespace

std::unique_ptr<backend> open_results_store(const std::string& url, loop& l, const transport_limits& lim) {
  std::unique_ptr<transport> database = open_database(url, l, lim, store_need::now);
  if (database) return database;
  return open_redis(url, l, lim, store_need::now);
}

std::unique_ptr<transport> with_store(std::unique_ptr<transport> broker, const std::string& url,
                                      const std::string& owner, std::shared_ptr<const signing_keys> keys, loop& l,
                                      const transport_limits& lim, store_need need) {
  std::unique_ptr<transport> database = open_database(url, l, lim, need);
  if (database) return with_sql_store(std::move(broker), std::move(database), owner, keys, l, lim);
  // Signatures are added last, because a message that claims a key may be published under another sender's message id.
  if (keys) broker = with_signatures(std::move(broker), std::move(keys));
  broker = with_results(std::move(broker), open_redis(url, l, lim, need), l, lim);
  const auto calls = std::make_shared<const open_calls>(l);
  return with_deduplication(with_dead_outbox(std::move(broker), owner, calls), nullptr, calls, lim);
}

std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const transport_limits& lim) {
  return open_transport(url, l, lim, store_need::now);
}

std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const transport_limits& lim,
                                          store_need need) {
  const std::string shown = display_url(url);  // throws for an invalid URL, without repeating a password
  // The last URL whose login was refused. A web site would otherwise try it again for each request.
  static std::atomic<std::size_t> refused_url{0};
  static std::atomic<std::uint32_t> refusals{0};
  static std::atomic<loop::clock::time_point> next_login{};
  constexpr std::uint32_t kLoginsWithoutPause = 3;
  const std::size_t key = std::hash<std::string>{}(url);
  if (const auto left = next_login.load() - l.now(); refused_url == key && left.count() > 0) {
    throw broker_unavailable("cannot connect to " + shown + ": the last " + std::to_string(refusals) +
                             " logins were refused, so the next one is in " +
                             std::to_string(std::chrono::ceil<std::chrono::seconds>(left).count()) +
                             " s at the earliest; check the user and the password");
  }
  try {
    std::unique_ptr<transport> opened = open_all(url, l, lim, need);
    if (refused_url == key) refused_url = 0;
    return opened;
  } catch (const login_refused_error&) {
    if (refused_url.exchange(key) != key) refusals = 0;
    const std::uint32_t count = ++refusals;
    next_login = count < kLoginsWithoutPause ? l.now() : l.now() + refusal_backoff(count - kLoginsWithoutPause, lim);
    throw;
  }
}

}  // namespace leveret::core
