/// Gates for a broker that has none: they are in the store next to it, with the jobs that are parked there.
///
/// A settlement changes the store first and is acknowledged last. What a gate lets out lands in the store's own queue
/// of that name, and the workers of the queue move it to the broker (store_relay.hpp).
#pragma once

#include <memory>
#include <string>

#include "transports/signing.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {

/// As `with_results`, for a `store` that has gates. It adds the signatures itself, because the relay needs
/// the broker without them. `keys` may be null.
[[nodiscard]] std::unique_ptr<transport> with_gates(std::unique_ptr<transport> broker, std::unique_ptr<transport> store,
                                                    std::shared_ptr<const signing_keys> keys, loop& l,
                                                    const transport_limits& lim);

/// Opens the store at `url` (results_store.hpp), and adds it to `broker`, with gates if it has them.
[[nodiscard]] std::unique_ptr<transport> with_store(std::unique_ptr<transport> broker, const std::string& url,
                                                    std::shared_ptr<const signing_keys> keys, loop& l,
                                                    const transport_limits& lim, store_need need = store_need::now);

}  // namespace leveret::core
