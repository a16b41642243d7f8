#include "worker/intake/burst_end.hpp"

#include <utility>
#include <vector>

#include "worker/intake/ready_queues.hpp"

namespace leveret::core {

void burst_end::check_soon() {
  if (!c_.settings.burst || checking_ || queues_.starting() || c_.stopping || !idle_()) return;
  checking_ = true;
  // RabbitMQ may count no messages for a moment after a queue has got another leader.
  c_.events.after(c_.can.remote ? c_.settings.remote_burst_check : c_.settings.burst_check, [this] {
    checking_ = false;
    check();
  });
}

void burst_end::check() {
  if (c_.stopping || !idle_()) return;
  // Jobs in shards that are still being searched for belong to the burst too, and so do its own retries. The broker's
  // delay levels may deliver these a little late.
  const unix_ms retry_due = settler_.last_retry_due();
  if (queues_.looks_for_shards() || (retry_due != 0 && c_.events.wall() < retry_due + 1'000)) {
    check_soon();
    return;
  }
  checking_ = true;
  limited_.find_rated([this](bool some_wait) {
    if (!some_wait) return check_queues();
    checking_ = false;
    deliveries_at_check_ = UINT64_MAX;
    check_soon();
  });
}

void burst_end::check_queues() {
  std::vector<consumed_queue*> queues;
  for (const auto& queue : queues_.all()) {
    if (!queues_.is_paused(*queue)) queues.push_back(queue.get());
  }
  find_ready(c_, std::move(queues), [this](const std::vector<consumed_queue*>& ready) {
    checking_ = false;
    // While a transport connects, it may have messages that it does not deliver yet.
    const bool empty = ready.empty() && c_.broker.how_it_is().state != health_state::connecting;
    // The queues were empty twice without a delivery in between. A message that was on its way at the first check has
    // arrived by the second.
    if (empty && idle_() && deliveries_at_check_ == deliveries_) {
      end();
      return;
    }
    deliveries_at_check_ = empty ? deliveries_ : UINT64_MAX;
    check_soon();
  });
}

// The last jobs may have been sent with a priority that was not used before.
void burst_end::end() {
  if (c_.stopping || !when_empty_) return;
  if (!look_last_) {
    std::exchange(when_empty_, nullptr)();
    return;
  }
  look_last_([this, queues = queues_.all().size()] {
    if (c_.stopping || !when_empty_) return;
    if (queues_.all().size() == queues && idle_() && deliveries_at_check_ == deliveries_) {
      std::exchange(when_empty_, nullptr)();
    } else {
      check_soon();
    }
  });
}

}  // namespace leveret::core
