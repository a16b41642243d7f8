#include "settling/redelivery.hpp"

#include <algorithm>
#include <charconv>

namespace leveret::core {

std::int32_t crashes_of(const delivery& d) {
  std::int32_t carried = 0;
  if (const std::string* text = d.msg.find_header(kHeaderCrashes)) {
    std::from_chars(text->data(), text->data() + text->size(), carried);
  }
  const std::int64_t all = std::int64_t{std::max(d.returns, d.was_returned() ? 1 : 0)} + std::max(carried, 0);
  return static_cast<std::int32_t>(std::min<std::int64_t>(all, INT32_MAX));  // any program may have written the header
}

void charge_crashes(message& m, std::int32_t crashes) {
  set_header(m.headers, kHeaderCrashes, std::to_string(static_cast<std::uint64_t>(crashes)));
}

bool forgive_crashes(delivery& d, bool suspects, std::uint64_t entries) {
  std::uint64_t before = 0;
  if (const std::string* text = d.msg.find_header(kHeaderKept)) {
    std::from_chars(text->data(), text->data() + text->size(), before);
  }
  if (entries <= before) return false;
  set_header(d.msg.headers, kHeaderKept, std::to_string(entries));
  charge_crashes(d.msg, suspects ? 0 : kReturnsInPlace);
  d.returns = 0;
  return true;
}

bool must_run_alone(const delivery& d, std::int32_t max_crashes) {
  const std::string* const kind = d.msg.find_header(kHeaderSuspect);
  if (kind == nullptr || *kind != kSuspectSingle) return false;
  return crashes_of(d) >= std::min(1, max_crashes_of(d.msg.headers, max_crashes) - 1);
}

redelivery_action on_return(const delivery& d, bool suspects, bool isolate, std::int32_t max_crashes,
                            bool marks_begin) {
  max_crashes = max_crashes_of(d.msg.headers, max_crashes);
  if (max_crashes == 1 && starts_once(d.msg)) {
    // Only jobs with a message of their own are marked, and these should have one.
    const bool noted = marks_begin && d.msg.jobs <= 1;
    if (d.msg.find_header(kHeaderBegun) != nullptr || (d.was_returned() && !noted))
      return redelivery_action::dead_crashed;
  }
  const bool uncounted = d.returns < 0 && d.redelivered && (isolate || suspects);
  const redelivery_action go_on = uncounted ? redelivery_action::count_return : redelivery_action::run;
  if (!suspects) return isolate && crashes_of(d) > kReturnsInPlace ? redelivery_action::move_to_suspects : go_on;
  const std::string* kind = d.msg.find_header(kHeaderSuspect);
  const bool single = kind != nullptr && *kind == kSuspectSingle;
  const std::int32_t crashes = crashes_of(d);
  if (single) return crashes >= max_crashes ? redelivery_action::dead_crashed : go_on;
  return crashes > 0 ? redelivery_action::split_into_singles : redelivery_action::run;
}

}  // namespace leveret::core
