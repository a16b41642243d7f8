/// What a parked message waits for.
///
/// A parked message is a delayed message that can leave early: the change that it waits for makes it due. Nothing else
/// of it changes, so it keeps its signature, and it joins the end of its queue. Messages that leave together keep the
/// order in which they were parked.
#pragma once

#include <chrono>
#include <cstdint>
#include <string>
#include <variant>

#include "message/message.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

/// The due time of a message that waits for a permit: the end of the year 9999. Too far for a std::chrono time point.
inline constexpr unix_ms kNeverDue = 253'402'300'799'000;

/// Only for the message's due time.
struct timer_wait {};

/// For an entry with a key from `from` up to but not including `to`: a value that is told, or the end of a sleep.
struct signal_wait {
  std::string from;
  std::string to;
};

/// For so many entries, at least one. A message does not wait at an `ends_gate` that does not exist. The store has then
/// lost the children, as in a failover, and their parent must send them again.
struct children_wait {
  std::uint64_t count = 1;
};

/// For permits: see permits.hpp.
struct permit_wait {
  std::uint32_t cost = 1;  ///< how many
  job_priority priority = job_priority::normal;
  bool ahead = false;  ///< it goes before all priorities
};

/// Where a message waits and for what, at most until its due time.
struct gate_condition {
  std::string gate;
  std::variant<timer_wait, signal_wait, children_wait, permit_wait> what = {};

  // Each is null for the other waits.
  [[nodiscard]] const signal_wait* signal() const noexcept { return std::get_if<signal_wait>(&what); }
  [[nodiscard]] const children_wait* children() const noexcept { return std::get_if<children_wait>(&what); }
  [[nodiscard]] const permit_wait* permit() const noexcept { return std::get_if<permit_wait>(&what); }
};

/// What a handler that asks to wait says about it.
struct job_wait {
  std::string steps;  ///< its `steps_gate`
  gate_condition until;
  unix_ms due = 0;
};

}  // namespace leveret::core
