/// Settlements that store nothing wait for others, as limits.ack_flush says, because their commit must be synced, and
/// no other process can write during that time.
#pragma once

#include <algorithm>
#include <chrono>
#include <deque>
#include <utility>
#include <vector>

#include "transports/sqlite/writer/operations.hpp"

namespace leveret::core::sqlite {

class waiting_acks {
 public:
  using time = std::chrono::steady_clock::time_point;

  waiting_acks(const transport_limits& lim, time now) : limits_(lim), since_(now) {}

  [[nodiscard]] bool may_wait(const settle_op& op) const {
    const auto stores_nothing = [](const settlement& s) {
      return s.final && s.results.empty() && s.publish.empty() && s.dead.empty() && s.released.empty() &&
             s.notices.empty() && !s.gates && s.records.empty();
    };
    return limits_.ack_flush.count() > 0 && std::all_of(op.settlements.begin(), op.settlements.end(), stores_nothing);
  }
  void add(settle_op&& op, time now) {
    if (empty()) are_rare_ = now - std::exchange(since_, now) > kRare * limits_.ack_flush;
    deliveries_ += op.settlements.size();
    waiting_.push_back(std::move(op));
  }
  /// `commit_took`: the last synced one. `awaited`: a program or a free consumer may be waiting for them.
  [[nodiscard]] time due(std::chrono::nanoseconds commit_took, bool awaited) const {
    // If the worker is killed, a job whose end is not stored runs again. So none waits in vain.
    if (are_rare_ || deliveries_ >= limits_.ack_flush_messages) return since_;
    const std::chrono::nanoseconds most = limits_.ack_flush;
    if (limits_.ack_flush_commits == 0 || !awaited) return since_ + most;
    return since_ + std::min(most, limits_.ack_flush_commits * commit_took);
  }
  void move_to_front_of(std::deque<write_op>& writes) {
    for (; !empty(); waiting_.pop_back()) writes.emplace_front(std::move(waiting_.back()));
    deliveries_ = 0;
  }
  [[nodiscard]] bool empty() const noexcept { return waiting_.empty(); }
  [[nodiscard]] std::size_t deliveries() const noexcept { return deliveries_; }

 private:
  // Times limits.ack_flush between two acknowledgements: then the next one comes too late to wait for it.
  static constexpr int kRare = 10;

  const transport_limits& limits_;
  std::vector<settle_op> waiting_;
  std::size_t deliveries_ = 0;
  time since_;
  bool are_rare_ = false;
};

}  // namespace leveret::core::sqlite
