/// Decides what remains to be done for a message that has come back. Jobs whose results are stored do not run again.
/// Crashes do not count against a job that has kept a new step since, which this class asks the broker. Used on the
/// loop only.
#pragma once

#include <functional>
#include <unordered_map>
#include <utility>

#include "worker/settler.hpp"

namespace leveret::core {

class returned_deliveries {
 public:
  using go_on_with = std::function<void(consumed_queue&, delivery&&, bool forgiven)>;
  /// `go_on` gets each delivery for which the broker was asked, and the answer of `forgive_crashes`. `on_checked`
  /// follows each answer.
  returned_deliveries(tracker_context& context, settler& settlements, go_on_with go_on,
                      std::function<void()> on_checked)
      : c_(context), settler_(settlements), go_on_(std::move(go_on)), on_checked_(std::move(on_checked)) {}

  /// Returns true if it has taken the delivery.
  bool check(consumed_queue& queue, delivery& d);
  /// Returns true if the delivery was being checked.
  bool on_lost(delivery_token token) { return checking_.erase(token) > 0; }
  [[nodiscard]] bool idle() const noexcept { return checking_.empty(); }

 private:
  bool settle_finished(consumed_queue& queue, delivery& d);

  tracker_context& c_;
  settler& settler_;
  const go_on_with go_on_;
  const std::function<void()> on_checked_;
  std::unordered_map<delivery_token, delivery> checking_;
};

}  // namespace leveret::core
