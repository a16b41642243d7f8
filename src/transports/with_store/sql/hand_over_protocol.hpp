/// Settles a delivery in two steps: the SQL store takes the whole settlement and changes the marker `moved` in one
/// transaction (hand_overs.hpp), and then the broker gets the acknowledgement. Used on the loop only.
#pragma once

#include <string>

#include "transports/with_store/deduplication/open_deliveries.hpp"
#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

class hand_over_protocol {
 public:
  /// `sql` is null for Redis.
  hand_over_protocol(sql_context* sql, open_deliveries& deliveries) : sql_(sql), deliveries_(deliveries) {}

  /// Not with Redis, for ordered messages, or if the store is not the virtual host's. While the store is down, only for
  /// settlements that have to wait for it anyway.
  [[nodiscard]] bool applies(const settlement& s, const open_delivery& from) const;
  void settle(routed_settlement s, const open_delivery& from);

 private:
  void acknowledge(const routed_settlement& s, const std::string& marker);

  sql_context* const sql_;
  open_deliveries& deliveries_;
};

}  // namespace leveret::core
