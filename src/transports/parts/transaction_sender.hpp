/// Stores messages in a transaction of the caller's own database connection.
#pragma once

#include <map>
#include <string_view>
#include <vector>

#include "message/message.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core {

/// A query that stores messages, for a database connection of the caller. It returns one text: the id of the
/// transaction, a space, and the argument of `read_key_holders`. It returns null if that connection leads to another
/// database than the broker's.
struct publish_query {
  std::string sql;                      ///< has `$1`, `$2`, … in this order, and no other `$`, no `%` and no `:`
  std::vector<std::string> parameters;  ///< ASCII text
};
/// The messages that were not stored, by their index, with the job that has their key: see `publish_outcome::existing`.
[[nodiscard]] std::map<std::size_t, std::string> read_key_holders(std::string_view answer);

namespace parts {

class transaction_sender : public part {
 public:
  /// Returns the query that does what `transport::publish` does, in the transaction in which it runs. The queues must
  /// have been declared. Does not block. Throws as `publish` would refuse.
  [[nodiscard]] virtual publish_query query_to_publish(std::vector<message> messages) = 0;
};

}  // namespace parts
}  // namespace leveret::core
