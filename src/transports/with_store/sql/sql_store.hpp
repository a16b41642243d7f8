/// A broker with a SQL store next to it (docs/adr/0067-rabbitmq-carries-a-job-once.md).
///
/// The broker carries a job's first delivery. A job that does not end there moves into the store, and is then a job of
/// that SQL broker. Delayed jobs, children and replays start there. From the outside to the inside:
///
/// | file | what it adds |
/// | --- | --- |
/// | sql_store.cpp | the store's queues, dead jobs, gates and progress, next to those of the broker |
/// | deduplication.hpp | hand-overs, and markers about the broker's messages |
/// | results_store.hpp | results and idempotency keys |
/// | stored_delays.hpp | delayed sends, and jobs in strict order |
#pragma once

#include <memory>
#include <string>

#include "transports/signing.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {

/// Adds the signatures itself; `keys` may be null. `owner` is the answer of `owner_of_url`.
[[nodiscard]] std::unique_ptr<transport> with_sql_store(std::unique_ptr<transport> broker,
                                                        std::unique_ptr<transport> store, const std::string& owner,
                                                        const std::shared_ptr<const signing_keys>& keys, loop& l,
                                                        const transport_limits& lim);

/// Opens the store at `url` (results_store.hpp), which may be Redis too, and adds it to `broker`.
[[nodiscard]] std::unique_ptr<transport> with_store(std::unique_ptr<transport> broker, const std::string& url,
                                                    const std::string& owner, std::shared_ptr<const signing_keys> keys,
                                                    loop& l, const transport_limits& lim,
                                                    store_need need = store_need::now);

}  // namespace leveret::core
