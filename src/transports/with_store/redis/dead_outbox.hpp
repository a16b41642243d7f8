/// An outbox for dead jobs next to Redis. A dead job's result is stored in Redis before RabbitMQ gets its record, and a
/// worker may be killed in between. So Redis has the record too until RabbitMQ has confirmed it, and a program that
/// lists or counts dead jobs first publishes those that a worker has left there.
#pragma once

#include <memory>
#include <string>

#include "transports/transport.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

/// `storing` is the answer of `with_results`. `owner` is that of `owner_of_url`, because virtual hosts may share Redis.
[[nodiscard]] std::unique_ptr<transport> with_dead_outbox(std::unique_ptr<transport> storing, std::string owner,
                                                          std::shared_ptr<const open_calls> calls);

}  // namespace leveret::core
