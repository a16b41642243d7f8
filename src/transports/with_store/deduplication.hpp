/// A broker cannot change a message that it has delivered. So the store next to it records what has happened to the
/// message's jobs (transports/markers.hpp), and a message that comes back is delivered without those that have
/// left it. A worker sees a transport with checkpoints, and with a SQL store one that `replaces_in_place`.
///
/// If a settlement has more than results, a SQL store takes all of it and the marker in one transaction
/// (hand_overs.hpp). That cannot be done with Redis, for ordered messages, and while the store is down or not the
/// virtual host's. Then it goes step by step: gates, keys, results, the broker's messages, the marker. With Redis,
/// successor_protocol.hpp keeps a fault between these steps from leaving two copies of a job.
#pragma once

#include <memory>
#include <vector>

#include "transports/forwarding_transport.hpp"
#include "transports/with_store/hand_overs.hpp"
#include "transports/with_store/open_calls.hpp"
#include "transports/with_store/store_owner.hpp"

namespace leveret::core {

/// What the parts of a transport with a SQL store have in common.
struct sql_store {
  transport& broker;  ///< alone
  transport& store;
  const open_calls& calls;
  store_owner owner;
  hand_overs moves;
};

/// The results that their senders expect from the broker.
[[nodiscard]] std::vector<result_chunk> to_push(const std::vector<result_chunk>& results);

/// Changes the store's gates. The jobs of a foreign virtual host first make the store a shared one. On the loop.
void change_store_gates(sql_store& sql, gate_changes changes, transport::reply<gate_answer> then);

/// `storing` is the answer of `with_results`. `sql` is null for Redis; otherwise it outlives the transport's calls.
[[nodiscard]] std::unique_ptr<transport> with_deduplication(std::unique_ptr<transport> storing, sql_store* sql,
                                                            std::shared_ptr<const open_calls> calls,
                                                            const transport_limits& lim);

}  // namespace leveret::core
