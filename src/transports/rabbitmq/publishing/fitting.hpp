/// Splits results, dead records and notices that exceed the broker's limit for a message (max_message_size in its
/// configuration).
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <vector>

#include "transports/rabbitmq/publishing/publisher.hpp"

namespace leveret::core::rabbitmq {

/// Splits `large` into parts of at most `most` bytes. A single result that is too large becomes a failure with that
/// reason. A dead record that is too large becomes the job's own line, with the reason in headers, which dead.cpp can
/// read. A notice that is too large leaves out results and arguments.
[[nodiscard]] std::vector<outgoing> fit(const outgoing& large, std::size_t most,
                                        const std::function<std::string()>& make_id);

}  // namespace leveret::core::rabbitmq
