/// Gives a delivery to the pool, after what must be stored between a thread becoming free and the handler's begin: that
/// an idempotency key is released, or that a job which may start only once has begun. Used on the loop only.
#pragma once

#include <functional>
#include <memory>
#include <optional>

#include "worker/batches/batch_collector.hpp"
#include "worker/intake/consumed_queues.hpp"
#include "worker/starting/claimed_work.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class job_starts {
 public:
  job_starts(tracker_context& context, const consumed_queues& queues, held_deliveries& held)
      : c_(context), queues_(queues), held_(held) {}

  /// `has_thread`: a thread is reserved for the delivery (pulls.hpp).
  [[nodiscard]] std::shared_ptr<work> start(const consumed_queue& queue, delivery&& d, work::ended on_ended,
                                            batch_collector* collector, bool has_thread);

 private:
  using answer = std::function<void(key_answer)>;

  /// The key that the job has until it starts.
  [[nodiscard]] std::optional<claimed_key> key_of(const message& m);
  void before_begin(delivery_token token, const std::optional<claimed_key>& key, const answer& then);
  void on_failure(delivery_token token, const char* event, const std::string& why, const answer& then);

  tracker_context& c_;
  const consumed_queues& queues_;
  held_deliveries& held_;
  bool keys_stay_logged_ = false;
};

}  // namespace leveret::core
