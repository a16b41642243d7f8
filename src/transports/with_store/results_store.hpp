/// Stores results in a separate store next to a broker that cannot look them up: RabbitMQ delivers a result only to the
/// job's sender. The URL names the store: `amqp://host?results=sqlite:///path` or `amqp://host?results=redis://host`.
#pragma once

#include <memory>
#include <string>

#include "transports/transport.hpp"

namespace leveret::core {

/// Opens `sqlite:///path`, `postgresql://…`, `redis://[user:password@]host[:port][/db]` or `rediss://…` (TLS). Blocks
/// until connected. Throws as open_transport does. `loop` must outlive the store.
[[nodiscard]] std::unique_ptr<backend> open_results_store(const std::string& url, loop& l, const transport_limits& lim);

/// Whether opening fails if the store's server is away. Otherwise the store goes on trying to connect. A server that
/// answers and refuses, as for a wrong password, is always an error.
enum class store_need { now, later };
/// As open_transport, which needs the store now.
[[nodiscard]] std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const transport_limits& lim,
                                                        store_need need);

/// open_results_store calls one of these.
[[nodiscard]] std::unique_ptr<backend> open_redis(const std::string& url, loop& l, const transport_limits& lim,
                                                  store_need need);
[[nodiscard]] std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const transport_limits& lim,
                                                         store_need need);

struct broker_and_results {
  std::string broker;   ///< the URL without the parameter
  std::string results;  ///< its decoded value; empty: none
};

/// Removes the parameter `results` from a URL. Throws std::invalid_argument if its value is not the URL of a store, or
/// if the broker is not RabbitMQ. The error never repeats a password.
[[nodiscard]] broker_and_results split_results(const std::string& url);

/// The absolute path or host of a store, for people. Throws std::invalid_argument for an invalid URL.
[[nodiscard]] std::string display_results_url(const std::string& url);

/// Adds a store to `broker`: results are stored there before their deliveries are settled, and looked up there. The
/// store also has the keys that messages claim (store_claims.hpp). `l` is the loop of both.
[[nodiscard]] std::unique_ptr<transport> with_results(std::unique_ptr<transport> broker, std::unique_ptr<backend> store,
                                                      loop& l, const transport_limits& lim);

}  // namespace leveret::core
