/// Settles deliveries step by step: gates, keys, results, the broker's messages and its acknowledgement, markers. This
/// is the way of all messages whose jobs succeed, and of others if there can be no hand-over. A fault between the steps
/// may leave two copies of a job, unless successor_protocol.hpp decides between them. Used on the loop only.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "transports/with_store/deduplication/open_deliveries.hpp"
#include "transports/with_store/redis/successor_protocol.hpp"
#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

class broker_protocol {
 public:
  /// `broker` has the store's results. `sql` is null for Redis.
  broker_protocol(transport& broker, sql_context* sql, open_deliveries& deliveries, const open_calls& calls,
                  const transport_limits& lim)
      : broker_(broker), sql_(sql), deliveries_(deliveries), calls_(calls), warn_(lim.warn), successors_(broker) {}

  /// They share transactions.
  void settle(std::vector<routed_settlement> all);

 private:
  /// A settlement that the broker has, with the markers that follow its answer.
  struct unconfirmed : routed_settlement {
    std::optional<result_chunk> published{};  ///< says that the broker has the next message of a job that starts once
    std::vector<std::string> successors{};    ///< their keys
  };

  void store_gates(gate_changes gates, std::vector<routed_settlement> all);
  void settle_at_broker(std::vector<routed_settlement> all);
  void prepare_messages(unconfirmed& s, const open_delivery& from) const;
  void write_markers(const unconfirmed& s);

  transport& broker_;
  sql_context* const sql_;
  open_deliveries& deliveries_;
  const open_calls& calls_;
  const std::function<void(const char*, const std::string&)> warn_;
  const successor_protocol successors_;
};

}  // namespace leveret::core
