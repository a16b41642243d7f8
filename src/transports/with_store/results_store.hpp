/// Stores results in a separate store next to a broker that cannot look them up: RabbitMQ delivers a result only to the
/// job's sender. The URL names the store: `amqp://host?results=sqlite:///path` or `amqp://host?results=redis://host`.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

/// The interface of such a store. It follows the rules of a transport: any thread may call any function, only `close`
/// blocks, and every callback is called exactly once, on the loop.
class results_store {
 public:
  using kept = std::function<void(std::vector<maybe_failure>)>;

  results_store() = default;
  results_store(const results_store&) = delete;
  results_store& operator=(const results_store&) = delete;
  virtual ~results_store() = default;

  /// Stores chunks. Answers in the given order when they are stored. A failed chunk may have been stored; store it
  /// again. Storing a chunk again is always allowed (a message may be delivered twice). If a line has several ends, the
  /// first one that was stored is valid.
  virtual void keep(std::vector<result_chunk> results, kept then) = 0;
  /// All chunks of these messages. Those of one message come in the order in which they were first stored.
  virtual void fetch(std::vector<std::string> message_ids, transport::reply<std::vector<result_chunk>> then) = 0;

  /// As in `transport`, like the next two.
  virtual void read_records(const std::string& part, const std::string& cursor, transport::reply<record_page> then) = 0;
  virtual void erase(erasure what, transport::done then) = 0;
  virtual void exchange(exchanged_value what, transport::reply<std::string> then) = 0;

  /// As capabilities::records.
  [[nodiscard]] virtual bool wants_records() const { return false; }
  [[nodiscard]] virtual health how_it_is() const = 0;
  /// The absolute path or host, for people. Never contains a password.
  [[nodiscard]] virtual std::string where() const = 0;
  /// Blocks. Accepts nothing new, waits for the answers to accepted calls or until `deadline`, then ends all threads.
  /// Idempotent. Do not call it on the loop's thread.
  virtual void close(loop::clock::time_point deadline) = 0;
};

/// Opens `sqlite:///path`, `postgresql://…`, `redis://[user:password@]host[:port][/db]` or `rediss://…` (TLS). Blocks
/// until connected. Throws as open_transport does. `loop` must outlive the store.
[[nodiscard]] std::unique_ptr<results_store> open_results_store(const std::string& url, loop& l, const limits& lim);

/// Whether opening fails if the store's server is away. Otherwise the store goes on trying to connect. A server that
/// answers and refuses, as for a wrong password, is always an error.
enum class store_need { now, later };
/// Whether the text of a failed connection says that no server has answered.
[[nodiscard]] bool is_outage(const std::string& why);
/// As open_transport, which needs the store now.
[[nodiscard]] std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const limits& lim,
                                                        store_need need);

/// open_results_store calls one of these.
[[nodiscard]] std::unique_ptr<results_store> open_redis(const std::string& url, loop& l, const limits& lim,
                                                        store_need need);
[[nodiscard]] std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const limits& lim,
                                                         store_need need);
/// Uses a transport with the capability `fetch` as a store of results.
[[nodiscard]] std::unique_ptr<results_store> results_in(std::unique_ptr<transport> store);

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
[[nodiscard]] std::unique_ptr<transport> with_results(std::unique_ptr<transport> broker,
                                                      std::unique_ptr<results_store> store, loop& l, const limits& lim);

}  // namespace leveret::core
