/// What a transport does with a job that is cancelled while it waits, if an application wants a notice of its end.
#pragma once

#include <optional>
#include <string_view>

#include "transports/transport.hpp"

namespace leveret::core {

/// Whether a worker must end the waiting job, because its notice needs a signature and the broker has no key.
[[nodiscard]] bool needs_worker_to_end(const message& waiting);

/// The notice for the single job of `waiting`, which ends as cancelled. Returns nullopt if no application wants one.
[[nodiscard]] std::optional<message> notice_of_cancelled(const message& waiting, const cancellation& job, unix_ms now);

/// The record of a job whose message was removed from `queue`, so that no worker can write one. `line`: the job's.
[[nodiscard]] result_chunk record_of_cancelled(const cancellation& job, std::string_view queue, std::string_view line,
                                               unix_ms now);

}  // namespace leveret::core
