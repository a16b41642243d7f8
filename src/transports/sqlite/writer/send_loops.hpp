/// While a program sends single jobs in a loop and does not wait for them, workers *rest* between their transactions.
/// So they take and settle many jobs in each, and leave the write lock to the sender. See docs/adr/0093.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <utility>

#include "transports/sqlite/file/bell_layout.hpp"
#include "transports/sqlite/writer/operations.hpp"

namespace leveret::core::sqlite {

/// Recognizes a loop: sends that take longer than the gaps between them.
class send_loop {
 public:
  using time = std::chrono::steady_clock::time_point;

  /// Returns whether this send belongs to a loop.
  [[nodiscard]] bool begin_send(time now) {
    const auto gap = now - ended_;
    const bool follows = gap < kLongestGap;
    // Halved and not reset, because a busy machine interrupts a loop now and then.
    score_ = follows && gap < ended_ - began_ ? std::min(score_ + 1, 4 * kSends) : score_ / 2;
    began_ = now;
    return follows && score_ >= kSends;
  }
  void end_send(time now) { ended_ = now; }
  void interrupt() { score_ = 0; }

 private:
  static constexpr int kSends = 8;
  static constexpr std::chrono::milliseconds kLongestGap{2};

  int score_ = 0;
  time began_;
  time ended_;
};

/// A worker's side. During a rest, the sends of loops do not ring its doorbell.
class worker_rest {
 public:
  using time = std::chrono::steady_clock::time_point;

  worker_rest(seat& here, const transport_limits& lim) : seat_(here), limits_(lim) {}

  [[nodiscard]] bool is_on() const noexcept { return is_on_; }
  [[nodiscard]] time until() const noexcept { return until_; }

  /// Call this after each commit. Begins a rest if loops, and only they, have sent jobs since the previous one.
  void committed(bool may_rest, time now) {
    const std::uint32_t calls = seat_.header().other_calls.load();
    if (std::exchange(calls_, calls) != calls) postpone_next(now);
    const std::uint32_t sends = seat_.header().sends_in_loops.load();
    if (std::exchange(sends_, sends) == sends || !may_rest || now < not_before_) return;
    until_ = now + limits_.ack_flush;
    is_on_ = true;
    seat_.set_resting(true);
  }
  /// Afterwards the worker must look into all its queues.
  void end() {
    is_on_ = false;
    seat_.set_resting(false);
  }
  /// A program may be waiting for a job, whose result must not wait for the next rest.
  void postpone_next(time now) { not_before_ = now + limits_.ack_flush; }

  /// Whether the operation only ends jobs for which no program and no other job waits.
  [[nodiscard]] bool may_wait(const write_op& op) const {
    const auto is_awaited = [this](const result_chunk& r) {
      return !is_record(r) && (is_group_reply(r.reply) || seat_.is_watched(reply_interest(r.reply)));
    };
    const auto only_ends = [&is_awaited](const settlement& s) {
      return s.final && s.publish.empty() && s.dead.empty() && s.released.empty() && s.notices.empty() && !s.gates &&
             std::none_of(s.results.begin(), s.results.end(), is_awaited);
    };
    const auto* settle = std::get_if<settle_op>(&op);
    return settle != nullptr && std::all_of(settle->settlements.begin(), settle->settlements.end(), only_ends);
  }

 private:
  seat& seat_;
  const transport_limits& limits_;
  std::uint32_t sends_ = seat_.header().sends_in_loops.load();
  std::uint32_t calls_ = seat_.header().other_calls.load();
  bool is_on_ = false;
  time until_;
  time not_before_;
};

}  // namespace leveret::core::sqlite
