#include "worker/intake/cancellation_watch.hpp"

#include <string>

#include "handlers/job_control.hpp"

namespace leveret::core {

void cancellation_watch::start(transport::done then) {
  read_([this, then = std::move(then)](maybe_failure why) {
    last_turn_ = now_();
    tick();
    then(std::move(why));
  });
}

bool cancellation_watch::has_stood_still() {
  const unix_ms before = std::exchange(last_turn_, now_());
  return !is_recent(before, last_turn_);
}

void cancellation_watch::tick() {
  loop_.after(kTick, [this] { tick(); });
  if (std::exchange(heard_at_tick_, heard_) != heard_) {
    loop_.after(kResultDelay, [this, number = heard_] { applied_ = number; });
  }
  if (has_stood_still()) outdated_ = true;
  if (outdated_ && !reading_) {
    waited_ = {};
    catch_up(1);
  }
  if (reading_) {
    waited_ += kTick;
    if (waited_ < kPatience) return;
    if (waited_ == kPatience) {
      log_.log(LEVERET_WARNING, "cancelled_jobs_unknown", {},
               "this worker stood still, and cannot read the cancellations of that time within " +
                   std::to_string(kPatience.count()) + " s; it starts the jobs that it has; check its broker");
    }
  }
  set_known_at_(last_turn_);
}

void cancellation_watch::catch_up(int readings) {
  reading_ = true;
  outdated_ = false;
  read_([this, readings](const maybe_failure& why) {
    const bool outdated = has_stood_still() || outdated_;
    if (outdated && !why && readings < kMostReadings) return catch_up(readings + 1);
    if (why && why->code != errc::closed) log_.log(LEVERET_WARNING, "cancelled_jobs_unknown", {}, why->text);
    reading_ = outdated_ = false;
    set_known_at_(last_turn_);
  });
}

}  // namespace leveret::core
