#include "worker/recovery/quarantine.hpp"

#include <algorithm>

#include "settling/redelivery.hpp"

namespace leveret::core {
namespace {

delivery take(std::optional<delivery>& kept) { return std::exchange(kept, std::nullopt).value_or(delivery()); }

}  // namespace
namespace {

constexpr std::chrono::milliseconds kLookEvery{20};
constexpr std::chrono::milliseconds kPutOff{250};

}  // namespace

bool quarantine::keep(consumed_queue& queue, delivery& d) {
  if (!queue.suspects || !must_run_alone(d, c_.settings.max_crashes)) return false;
  if (kept_) put_off();  // only if the broker sends more than the window
  kept_ = std::move(d);
  if (std::exchange(queue_, &queue) == nullptr) since_ = c_.events.now();
  queues_.consume_only(&queue);
  look();
  return true;
}

bool quarantine::on_lost(delivery_token token) {
  if (!kept_ || kept_->token != token) return false;
  kept_.reset();
  return true;
}

void quarantine::look() {
  if (queue_ == nullptr) return;
  const loop::clock::time_point now = c_.events.now();
  if (kept_ && (c_.stopping || queues_.is_paused(*queue_))) {
    settler_.give_back(*queue_, take(kept_));
  } else if (kept_ && (is_quiet() || now - since_ >= c_.settings.alone_patience)) {
    expected_until_ = {};
    run_(*queue_, take(kept_));
  } else if (kept_ &&
             std::any_of(held_.begin(), held_.end(), [](const auto& a) { return a.second.running->started(); })) {
    put_off();
  }
  if (c_.stopping || (!kept_ && queue_->held == 0 && now >= expected_until_)) {
    queue_ = nullptr;
    return queues_.consume_only(nullptr);
  }
  if (std::exchange(looking_, true)) return;
  c_.events.after(kLookEvery, [this] {
    looking_ = false;
    look();
  });
}

// What is still being returned would count a crash too.
bool quarantine::is_quiet() const {
  const auto is_left = [this](const auto& queue) { return queue.get() == queue_ || queue->subscription == 0; };
  return !queues_.starting() && held_.empty() && settler_.idle() &&
         std::all_of(queues_.all().begin(), queues_.all().end(), is_left);
}

void quarantine::put_off() {
  const delivery d = take(kept_);
  planned plan = plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner);
  for (message& m : plan.what.publish) m.due = c_.events.wall() + kPutOff.count();
  expected_until_ = c_.events.now() + 4 * kPutOff;
  settler_.move_on(*queue_, d, std::move(plan));
}

}  // namespace leveret::core
