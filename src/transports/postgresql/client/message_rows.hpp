/// Messages and results as rows of the schema's types (tables.sql), and back.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "message/claim.hpp"
#include "message/message.hpp"
#include "transports/postgresql/client/session.hpp"
#include "transports/postgresql/client/values.hpp"
#include "transports/transport.hpp"

namespace leveret::core::postgresql {

/// `now` is this program's time. The server gets the window of a key as a duration, so its clock may differ.
[[nodiscard]] std::int64_t window_of(const claim& c, unix_ms now);
void add_message(array& to, std::int64_t ref, const message& m, unix_ms now, const std::string& claim_prefix = {});
void add_result(array& to, std::int64_t ref, const result_chunk& r, const transport_limits& lim);

/// A row of v1_bodies, which has the message's number in its first column. Other rows have it `shift` columns later.
[[nodiscard]] message read_message(const row& from, int shift = 0);
/// A row of v1_fetch or v1_results.
[[nodiscard]] result_chunk read_result(const row& from);
[[nodiscard]] std::vector<result_chunk> fetch_results(session& db, const std::vector<std::string>& message_ids);

/// The arguments of `publish` in sending.sql.
struct publication {
  void add(const message& m, unix_ms now, const transport_limits& lim);

  array messages;
  array results;
  std::int64_t size = 0;
};

/// Why a message cannot be published, apart from its queue.
[[nodiscard]] maybe_failure wrong_message(const message& m, const transport_limits& lim);

}  // namespace leveret::core::postgresql
