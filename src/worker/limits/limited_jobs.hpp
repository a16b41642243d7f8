/// Parks the jobs of limited tasks, and gives back their permits (docs/adr/0058-gates.md). Used on the loop only.
#pragma once

#include <cstddef>
#include <deque>
#include <functional>
#include <unordered_map>
#include <utility>
#include <vector>

#include "worker/intake/consumed_queues.hpp"
#include "worker/intake/sharing.hpp"
#include "worker/limits/limits.hpp"
#include "worker/settler.hpp"

namespace leveret::core {

class limited_jobs {
 public:
  limited_jobs(tracker_context& context, consumed_queues& queues, const held_deliveries& held, sharing& windows,
               settler& settlements)
      : c_(context), queues_(queues), held_(held), sharing_(windows), settler_(settlements) {}

  /// Why this worker cannot apply the limits of its tasks.
  [[nodiscard]] maybe_failure unsupported() const;
  /// Returns true if jobs of the delivery must wait for a permit, or for the end of a hold. Then it is being settled.
  bool park(consumed_queue& queue, delivery& d);
  /// Settles deliveries that wait to be parked, or returns them if the worker stops.
  void park_next();
  void note_permits(const delivery& d);
  /// Tells the store and the other workers of the holds that handlers have asked for.
  void share_holds(planned& plan);
  /// Some worker holds a rate.
  void hear_of_hold(const rate_hold& hold);
  /// Adds the permits of the delivery to its last settlement, unless its job goes on with them.
  void return_permits(planned& plan);
  /// The delivery is settled or released. `parks`: see pending_settlement.
  void forget(delivery_token token, std::size_t parks);
  /// Returns true if the delivery waited to be parked.
  bool on_lost(delivery_token token);
  /// Asks whether jobs wait for a rate that lets them start soon.
  void find_rated(std::function<void(bool)> then);

  [[nodiscard]] bool idle() const noexcept { return to_park_.empty(); }
  /// How many notes it has. None while the worker has no delivery.
  [[nodiscard]] std::size_t notes() const noexcept {
    return permits_.size() + unreported_.size() + to_park_.size() + parking_;
  }

 private:
  struct limited_delivery {
    consumed_queue* queue = nullptr;
    delivery what;
    loop::clock::time_point since{};
  };
  /// A delivery that has permits of rates.
  struct unreported_start {
    delivery_token token{};
    bool defers = false;     ///< as its task does
    bool had_begun = false;  ///< at the last check
  };

  /// Announces a queue for jobs with permits, and then goes on with `park_next`.
  void announce(const std::string& name);
  /// Returns false if the hold is known, or over. Otherwise jobs that wait for a thread here are put off soon.
  bool note_hold(const rate_hold& hold);
  /// Returns true if a rate of the delivery's job is held. Then the job comes back when the hold ends.
  bool put_off(consumed_queue& queue, const delivery& d);
  /// Lets the permits of rates rest, for the jobs that have begun.
  void report_starts();
  void note_rest(std::chrono::milliseconds rest);

  tracker_context& c_;
  consumed_queues& queues_;
  const held_deliveries& held_;
  sharing& sharing_;
  settler& settler_;
  const task_limits limits_{c_.settings.tasks, c_.settings.settling.default_task};
  std::unordered_map<delivery_token, permit_returns> permits_;
  held_rates holds_;
  std::deque<limited_delivery> to_park_;
  std::size_t parking_ = 0;  ///< the sum of `pending_settlement::parks`
  std::vector<unreported_start> unreported_;
  unix_ms rests_until_ = 0;  ///< of the permits that a burst waits for
  bool announcing_ = false;
  bool order_wins_logged_ = false;
};

}  // namespace leveret::core
