/// How many unsettled messages the broker may send. A prefetch counts messages, but a window also limits their bytes.
#pragma once

#include <algorithm>

#include "message/queue_names.hpp"
#include "transports/rabbitmq/consuming/context.hpp"

namespace leveret::core::rabbitmq {

class prefetch_rule {
 public:
  explicit prefetch_rule(const transport_limits& lim) : limits_(lim) {}

  void note_size(std::size_t bytes) noexcept {
    const auto size = static_cast<double>(bytes);
    mean_size_ = sizes_ == 0 ? size : mean_size_ * 0.875 + size * 0.125;
    ++sizes_;
  }
  [[nodiscard]] double mean_size() const noexcept { return mean_size_; }

  [[nodiscard]] std::uint32_t wanted(const subscription_state& s) const {
    std::uint64_t most = most_prefetch(s);
    if (sizes_ >= kSizesBeforeJudging) {
      const auto fits = static_cast<std::uint64_t>(static_cast<double>(s.w.bytes) / std::max(mean_size_, 1.0));
      most = std::clamp<std::uint64_t>(fits, 1, most);
    } else {
      // The broker sends messages before the size of the first one is known. This limits them to twice the window's
      // bytes, even if all have the maximum size.
      const std::size_t largest =
          std::clamp<std::size_t>(limits_.max_message_bytes, 1, is_large_queue(s.queue) ? kMaxValueBytes : kSmallBytes);
      most = std::clamp<std::uint64_t>(2 * s.w.bytes / largest, 1, most);
    }
    return static_cast<std::uint32_t>(most);
  }

  /// A new consumer is worth it only for a large difference, or between some messages and the maximum for the window.
  [[nodiscard]] bool is_worth_changing(const subscription_state& s, std::uint32_t prefetch) const {
    if (sizes_ < kSizesBeforeJudging) return false;
    const std::uint32_t best = wanted(s);
    return best < prefetch / 2 || (best > prefetch && (best / 2 >= prefetch || best == most_prefetch(s)));
  }

 private:
  static constexpr std::uint32_t kMaxPrefetch = 65'535;
  static constexpr std::uint64_t kSizesBeforeJudging = 8;

  /// How many messages the window has room for, whatever their sizes.
  [[nodiscard]] static std::uint32_t most_prefetch(const subscription_state& s) {
    if (s.ordered) return 1;
    return std::clamp<std::uint32_t>(s.w.most != 0 ? s.w.most : s.w.messages, 1, kMaxPrefetch);
  }

  const transport_limits& limits_;
  double mean_size_ = 0;
  std::uint64_t sizes_ = 0;
};

}  // namespace leveret::core::rabbitmq
