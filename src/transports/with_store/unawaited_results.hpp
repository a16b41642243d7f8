/// Lets the results for which no sender waits share the store's transactions, and their messages an acknowledgement:
/// docs/adr/0094-unawaited-results-share-commits.md. Used on the loop only.
#pragma once

#include <chrono>
#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "transports/with_store/deduplication/open_deliveries.hpp"

namespace leveret::core {

class unawaited_results {
 public:
  using next_step = std::function<void(std::vector<routed_settlement>)>;

  /// Results wait only after so many in a row for which no sender has waited.
  static constexpr std::size_t kInARow = 32;

  /// A result waits until `pause` after the previous transaction began.
  unawaited_results(open_deliveries& deliveries, const open_calls& calls, std::chrono::milliseconds pause,
                    next_step store)
      : deliveries_(deliveries), calls_(calls), pause_(pause), store_(std::move(store)) {}

  void follow(subscription_id id, const std::string& queue, window w);
  void resize(subscription_id id, window w);
  void unfollow(subscription_id id);

  /// Passes them on together, now or later.
  void settle(std::vector<routed_settlement> all);
  /// Passes on all that wait.
  void flush();

 private:
  /// How many deliveries the worker may have while `s` waits. Nullopt: it must not wait.
  [[nodiscard]] std::optional<std::size_t> room_for(const routed_settlement& s) const;

  open_deliveries& deliveries_;
  const open_calls& calls_;
  const std::chrono::milliseconds pause_;
  const next_step store_;
  std::unordered_map<subscription_id, std::string> queues_;
  std::unordered_map<std::string, std::size_t> room_;  ///< half of each queue's window
  std::vector<routed_settlement> waiting_;
  std::size_t in_a_row_ = 0;
  loop::clock::time_point due_{};
  loop::timer_id timer_ = 0;
};

}  // namespace leveret::core
