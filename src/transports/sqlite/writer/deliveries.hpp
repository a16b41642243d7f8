/// The messages that a transport has leased, until they are settled, released or lost.
#pragma once

#include <deque>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "transports/sqlite/writer/subscriptions.hpp"

namespace leveret::core::sqlite {

class deliveries {
 public:
  deliveries(open_file& file, const ownership& owner, subscriptions& subs) : file_(file), owner_(owner), subs_(subs) {}

  [[nodiscard]] std::size_t size() const noexcept { return held_.size(); }
  void add(const leased& one);
  /// Reads the bodies of new leases, without the write lock, and posts them to their consumers.
  void deliver();
  /// Returns a message without counting a crash, as soon as a commit succeeds.
  void give_back_later(delivery_token token);
  void lose_everything();

  // In a transaction.
  [[nodiscard]] bool needs_transaction() const noexcept { return !give_backs_.empty(); }
  void step(settle_op& op);
  void step(release_op& op);
  void give_back();
  void committed();
  void rolled_back();

 private:
  /// With the changes of the running transaction.
  [[nodiscard]] const lease& current_lease(delivery_token token) const;
  [[nodiscard]] settle_outcome settle_one(settlement& s);
  void forget(delivery_token token);

  open_file& file_;
  const ownership& owner_;
  subscriptions& subs_;
  std::unordered_map<delivery_token, leased> held_;
  delivery_token last_token_ = 0;
  struct unread : leased {
    delivery_token token = 0;
  };
  std::deque<unread> unread_;  // their bodies are not read yet
  std::vector<lease> give_backs_;
  // About the running transaction.
  std::unordered_set<delivery_token> ended_;
  std::unordered_map<delivery_token, lease> replaced_;  // deliveries that became smaller
};

}  // namespace leveret::core::sqlite
