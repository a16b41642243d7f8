/// What the parts of a transport with a SQL store have in common.
#pragma once

#include <vector>

#include "transports/with_store/open_calls.hpp"
#include "transports/with_store/sql/hand_overs.hpp"
#include "transports/with_store/sql/reply_outbox.hpp"
#include "transports/with_store/sql/store_owner.hpp"

namespace leveret::core {

struct sql_context {
  transport& broker;  ///< alone
  transport& store;
  const open_calls& calls;
  store_owner owner;
  hand_overs moves;
  reply_outbox replies;
};

/// The results that their senders expect from the broker.
[[nodiscard]] std::vector<result_chunk> to_push(const std::vector<result_chunk>& results);

/// Changes the store's gates. The jobs of a foreign virtual host first make the store a shared one. On the loop.
void change_store_gates(sql_context& sql, gate_changes changes, transport::reply<gate_answer> then);

}  // namespace leveret::core
