/// An outbox for replies to programs without Leveret. Used on the loop only.
///
/// When a job ends in a transaction of the SQL store, no message of the broker brings it back after a kill. So that
/// transaction also stores the reply, as a delayed message. The worker then publishes the reply, and removes the
/// message after the broker's confirmation. A message that stays becomes due, and any worker tries again.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "transports/rpc_replies.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

/// What callers get of jobs that end without a settlement, such as cancelled ones.
struct pending_replies {
  std::vector<message> in_outbox;
  std::vector<result_chunk> others;
};

class reply_outbox {
 public:
  /// `broker` is the broker alone.
  reply_outbox(transport& broker, transport& store, const open_calls& calls, const transport_limits& lim)
      : broker_(broker), store_(store), calls_(calls), warn_(lim.warn) {}

  /// Adds its replies to a settlement for the store, and returns them. `to_push` then leaves their results out.
  [[nodiscard]] std::vector<message> add_to(settlement& s) const;
  /// Call it when that settlement is stored.
  void send(const std::vector<message>& replies);
  /// Likewise without a settlement, and on any thread. `notices` are stored with the results. Null: workers of this
  /// virtual host do not read the outbox.
  [[nodiscard]] pending_replies add_to(std::vector<message>* notices, std::vector<result_chunk> results) const;
  /// Calls `then` when the `others` are on their way.
  void send(const std::vector<pending_replies>& all, const std::function<void()>& then);
  /// Takes a delivery of `kReplyOutbox`.
  void on_due(const delivery& d);

 private:
  void publish(const message& reply, const transport::done& then);
  void remove_sent();
  void try_later(const delivery& d, const std::string& why);
  void drop(const delivery& d, const std::string& why);
  void replace(delivery_token token, std::vector<message> by);

  transport& broker_;
  transport& store_;
  const open_calls& calls_;
  const std::function<void(const char*, const std::string&)> warn_;
  std::vector<waiting_change> sent_;  ///< they share the next transaction
  bool is_removing_ = false;
  loop::clock::time_point next_warning_{};
};

}  // namespace leveret::core
