/// A worker's second source of jobs: for each queue of the broker, the queue of that name in the SQL store. Used on the
/// loop only.
///
/// Two kinds of messages are not delivered, but published to the broker: ordered ones, because only the broker knows
/// whose turn it is, and all of a store that belongs to no virtual host (store_owner.hpp). A crash between the
/// confirmation and the store's commit publishes such a message twice.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <unordered_set>

#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

class store_queues {
 public:
  store_queues(sql_context& sql, const transport_limits& lim) : sql_(sql), warn_(lim.warn) {}

  /// Reads a queue for as long as the broker has this subscription to it.
  void follow(subscription_id id, const std::string& queue, window w, subscriber events);
  void resize(subscription_id id, window w);
  /// No delivery follows.
  void unfollow(subscription_id id);
  void unfollow_all();
  /// Jobs that are cancelled in the store must be known before it delivers them.
  void forward_cancellations(std::function<void(cancelled_job)> on_cancelled);

  [[nodiscard]] bool publishes(const std::string& queue) const;
  [[nodiscard]] bool is_declared(const std::string& queue) const { return declared_.count(queue) != 0; }
  /// Declares a queue in the store.
  void declare(const std::string& queue, transport::done then);

 private:
  struct source {
    std::string queue;
    window wanted;
    subscriber events;
    bool is_followed = true;
    bool has_asked = false;            ///< for its queue, since the last poll
    subscription_id subscription = 0;  ///< in the store
    window given{};
    bool is_failing = false;  ///< the broker has refused a message, and the log says so
  };
  using source_ptr = std::shared_ptr<source>;

  void poll();
  void update(const source_ptr& s);
  [[nodiscard]] window window_of(const source& s) const;
  void subscribe(const source_ptr& s);
  void unsubscribe(source& s);
  void publish(const source_ptr& s, delivery d);
  void remove(delivery_token token, const open_calls::call& open);
  void release(delivery_token token);

  sql_context& sql_;
  const std::function<void(const char*, const std::string&)> warn_;
  std::map<subscription_id, source_ptr> sources_;
  std::function<void(cancelled_job)> on_cancelled_;
  std::unordered_set<std::string> declared_;
  bool is_declaring_ = false;  // one queue at a time, because hand-overs wait for the same connection
  bool watches_cancelled_ = false;
  bool is_polling_ = false;
  bool has_warned_of_owner_ = false;
};

}  // namespace leveret::core
