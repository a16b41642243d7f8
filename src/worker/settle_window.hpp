/// Keeps large settlements in the worker while a remote broker has not answered for earlier ones. A connection carries
/// its bytes in order, so on a slow network each small result would otherwise wait for all of them, and a kill would
/// repeat its job (docs/adr/0065-large-values.md). Used on the loop only.
///
/// Settlements may overtake each other, because a delivery has at most one without an answer, and an ordered queue has
/// one delivery at a time.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <utility>
#include <vector>

#include "worker/pending_settlement.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class settle_window {
 public:
  /// What one call of the broker takes up in the window.
  struct share {
    std::size_t bytes = 0;
    std::size_t ahead = 0;  ///< the bytes of earlier calls that had no answer yet
    std::uint64_t stalls = 0;
    loop::clock::time_point since{};
  };

  /// After `on_room`, the caller must call `admit` again.
  settle_window(tracker_context& context, std::function<void()> on_room) : c_(context), on_room_(std::move(on_room)) {}

  /// Takes the settlements that must wait out of `ready`, and adds those that have waited long enough.
  [[nodiscard]] share admit(std::vector<pending_settlement>& ready);
  void on_answer(const share& sent);
  [[nodiscard]] const std::deque<pending_settlement>& kept() const noexcept { return kept_; }

 private:
  void on_stall();

  tracker_context& c_;
  const std::function<void()> on_room_;
  std::deque<pending_settlement> kept_;
  std::size_t size_ = c_.settings.settle_window;
  std::size_t unanswered_ = 0;  ///< bytes of large settlements that were sent since the last stall
  std::uint64_t stalls_ = 0;
  bool is_stalled_ = false;
  loop::timer_id stall_timer_ = 0;  ///< 0: none
};

}  // namespace leveret::core
