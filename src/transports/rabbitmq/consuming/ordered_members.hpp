/// Which worker consumes which ordered queues.
///
/// For an ordered queue, the broker tells only whether it has a consumer. It does not count waiting consumers, or tell
/// whose turn it is. So each worker also consumes a queue without messages, where all workers are counted.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "transports/rabbitmq/consuming/subscription.hpp"

namespace leveret::core::rabbitmq {

class ordered_members {
 public:
  ordered_members(const consumer_context& context, subscriptions& subs) : context_(context), subs_(subs) {
    subs_.on_ordered([this](subscription& s) { on_arrival(s); });
  }

  /// As `consumers::make_members`.
  void declare(const std::string& queue, std::function<void()> then);
  /// Counts this worker among those that consume the ordered queues of `base`.
  void join(const std::string& base);
  /// Call it regularly.
  void rebalance();

 private:
  struct making {
    bool done = false;
    std::vector<std::function<void()>> waiting;
  };

  struct membership {
    subscription_id id = 0;
    std::uint64_t workers = 0;  ///< at the last count
  };

  void on_arrival(const subscription& s);
  void count_workers(const std::string& base);
  void leave_surplus(const std::string& base);

  const consumer_context& context_;
  subscriptions& subs_;
  std::map<std::string, membership> memberships_;  // by base
  std::map<std::string, making> made_;             // the queues that count consumers
  std::set<subscription_id> left_;                 // since the last `rebalance`
};

}  // namespace leveret::core::rabbitmq
