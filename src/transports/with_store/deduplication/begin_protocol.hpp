/// Lets only one delivery of a message begin or move a job that must not start twice: the one that writes the marker
/// `begun`. That marker is a key, because results may be dropped early. Used on the loop only.
#pragma once

#include <functional>
#include <string>

#include "transports/with_store/deduplication/open_deliveries.hpp"

namespace leveret::core {

class begin_protocol {
 public:
  /// `broker` has the store's results.
  begin_protocol(transport& broker, open_deliveries& deliveries, const open_calls& calls)
      : broker_(broker), deliveries_(deliveries), calls_(calls) {}

  /// Asks since when the store has lost nothing. Call it regularly: a store notices a loss only when it is asked.
  void look_for_losses();
  /// Call it for a message's first delivery. If the message is older than the store's last loss, a missing marker would
  /// prove nothing. So this writes the marker `fresh`: the job had not begun before that loss.
  void note_first_delivery(const message& m);

  [[nodiscard]] static bool applies(const routed_settlement& s, const open_delivery& from);
  /// Whether this value of the marker says that the job has not begun, but was about to go on in another message.
  [[nodiscard]] static bool has_left(const std::string& value);
  /// The key of that message as a successor. Empty if the value names none.
  [[nodiscard]] static std::string successor_in(const std::string& value);
  /// Whether a delivery wrote this value that has passed the message on without beginning its job.
  [[nodiscard]] static bool is_abandoned(const std::string& value, const message& m);
  /// Returns a job that has not begun to its queue without the store. Its message gets the same id, so it has the same
  /// marker. False if the delivery has to be released instead, which makes the next worker doubt.
  bool pass_on(delivery_token token, const transport::done& then);
  /// Writes the marker or finds the delivery overtaken, and gives the rest of the settlement to `go_on`.
  void mark(routed_settlement s, open_delivery& from, const std::function<void(routed_settlement)>& go_on);

 private:
  transport& broker_;
  open_deliveries& deliveries_;
  const open_calls& calls_;
  unix_ms intact_since_ = 0;
};

}  // namespace leveret::core
