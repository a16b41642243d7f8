/// Moves messages from the queues of a store to the broker's queues of the same names: see store_gates.hpp. Used on
/// the loop only.
///
/// A message is settled in the store after the broker has confirmed it, so a crash in between publishes it twice. It
/// keeps its id, its claim and its signature, which the worker that gets it verifies.
///
/// The store has a queue only after a job has waited for it. The relay asks once a second which queues there are, and
/// subscribes to no others.
#pragma once

#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <unordered_set>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

class store_relay : public std::enable_shared_from_this<store_relay> {
 public:
  /// `broker` neither signs nor claims.
  store_relay(transport& broker, transport& store, loop& l, const transport_limits& lim);

  /// Relays a queue for as long as the broker has this subscription to it.
  void follow(subscription_id id, const std::string& queue);
  void unfollow(subscription_id id);
  /// Notes that the store has this queue.
  void found(const std::string& queue);
  /// Whether the store did not have this queue when the relay last asked.
  [[nodiscard]] bool lacks(const std::string& queue) const { return has_looked_ && in_store_.count(queue) == 0; }

  /// Takes no more messages. Calls `then` when those on their way are settled.
  void stop(std::function<void()> then);
  /// After this, the relay calls neither transport.
  void abandon();

 private:
  struct route {
    std::string queue;
    std::size_t followers = 0;
    subscription_id subscription = 0;  ///< in the store
    std::size_t round = 0;             ///< tells the current subscription's events from those of earlier ones
    std::vector<delivery> waiting;
    bool publishing = false;
    bool failing = false;  ///< the last attempt has failed, and the log says so
  };
  using route_ptr = std::shared_ptr<route>;

  template <class F>
  [[nodiscard]] auto guarded(F call);
  void look();
  void subscribe(const route_ptr& r);
  void unsubscribe(route& r);
  void take(const route_ptr& r, delivery d);
  void publish(const route_ptr& r);
  void published(const route_ptr& r, const std::vector<delivery_token>& tokens,
                 const std::vector<publish_outcome>& outcomes);
  void settle(std::vector<delivery_token> tokens);
  void release(std::vector<delivery_token> tokens);
  void fail(route& r, const failure& why);
  void end_work();

  transport& broker_;
  transport& store_;
  loop& loop_;
  const std::function<void(const char*, const std::string&)> warn_;
  std::map<std::string, route_ptr> routes_;
  std::map<subscription_id, route_ptr> followed_;
  std::unordered_set<std::string> in_store_;
  bool has_looked_ = false;
  bool looking_ = false;  // a question to the store is open, or the timer for the next one runs
  std::size_t open_ = 0;  // batches that are not settled yet
  bool stopping_ = false;
  bool abandoned_ = false;
  std::function<void()> stopped_;
};

}  // namespace leveret::core
