/// Gives foreign objects the AMQP headers of their message.
#pragma once

#include "message/message.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

/// Wraps each foreign object in a job that has the headers (codec/foreign.hpp), so that handlers, limits and retries
/// find them as those of any job. Without a default task they wait in `kHeaderPlain`. A worker with signing keys
/// ignores them, because no signature covers them.
void take_plain_headers(tracker_context& c, delivery& d);

}  // namespace leveret::core
