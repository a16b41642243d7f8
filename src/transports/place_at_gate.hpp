/// Counts the messages that get a permit before a given one, if no others come.
#pragma once

#include <array>
#include <cstdint>

#include "gates/permit_order.hpp"
#include "transports/parts/message_index.hpp"

namespace leveret::core {

class place_at_gate {
 public:
  /// A store adds so many of the gate's oldest waiting messages. That takes some milliseconds.
  static constexpr std::int64_t kCounted = 100'000;

  /// `own` must wait for a permit.
  explicit place_at_gate(browsed_message& own) : own_(own), own_rank_(rank_of(std::get<permit_wait>(own.until.what))) {
    own.more_before = true;
  }

  /// Adds `jobs` alike messages. `later` is negative if they were parked before the given one, and 0 for that itself.
  void add(const permit_wait& wait, std::int64_t later, std::uint64_t jobs, std::uint64_t cost) {
    if (later == 0) own_.more_before = false;
    if (later >= 0 && rank_of(wait) == own_rank_) return;
    jobs_.at(rank_of(wait)) += jobs;
    costs_.at(rank_of(wait)) += cost;
  }

  /// Sets `jobs_before` and `cost_before`. Each job counts with the average cost of its priority.
  void finish(permit_order order) {
    std::array<std::uint64_t, 4> before{0, 0, 0, jobs_[kAhead]};
    for (bool is_next = own_rank_ == kAhead; !is_next; order.started()) {
      for (const job_priority p : order.now()) {
        const auto rank = static_cast<std::size_t>(p);
        const bool has_more = before.at(rank) < jobs_.at(rank);
        before.at(rank) += has_more ? 1 : 0;
        is_next = !has_more && rank == own_rank_;
        if (has_more || is_next) break;
      }
    }
    own_.jobs_before = before[0] + before[1] + before[2] + before[kAhead];
    for (std::size_t i = 0; i < before.size(); ++i) {
      if (before.at(i) > 0) own_.cost_before += costs_.at(i) * before.at(i) / jobs_.at(i);
    }
  }

 private:
  static constexpr std::size_t kAhead = 3;  // behind the priorities
  static std::size_t rank_of(const permit_wait& wait) {
    return wait.ahead ? kAhead : static_cast<std::size_t>(wait.priority);
  }

  browsed_message& own_;
  const std::size_t own_rank_;
  std::array<std::uint64_t, 4> jobs_{};
  std::array<std::uint64_t, 4> costs_{};
};

}  // namespace leveret::core
