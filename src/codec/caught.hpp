/// What changes in a job's line when it catches its cancellation or expiry (docs/adr/0070-caught-cancellations.md).
/// From then on it is an ordinary job, which undoes its work. Not for foreign objects.
#pragma once

#include <string>
#include <string_view>

#include "message/job_state.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// The line without its expiry and its failures so far. Cancellations before `since` do not concern it any more.
/// `state` is `cancelled` or `expired`; a line that has caught something before keeps that.
[[nodiscard]] std::string with_caught(std::string_view line, job_state state, unix_ms since);
/// The name of the state that the job has caught. Empty if there is none.
[[nodiscard]] std::string caught_state(std::string_view line);
/// The time from which cancellations concern the job: its `id_since`, or later if it has caught one.
[[nodiscard]] unix_ms cancellable_since(std::string_view line);

}  // namespace leveret::core
