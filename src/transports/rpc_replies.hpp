/// Replies to programs without Leveret, which cannot read the store (contracts/README.md, Replies in a store).
#pragma once

#include <chrono>
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

/// The queue of with_store/sql/reply_outbox.hpp in a SQL store. Its prefix keeps it out of the lists of all releases.
/// RabbitMQ has no such queue: its transport takes such a message, if it is alone in its call, for one try at the
/// reply.
inline constexpr const char* kReplyOutbox = "leveret.ended.leveret.replies";

[[nodiscard]] bool is_rpc_address(std::string_view reply);
/// Whether another program has published this message, and waits for a reply.
[[nodiscard]] bool is_rpc_request(const message& m);

/// The content of a message in `kReplyOutbox`.
struct owed_reply {
  result_chunk chunk;
  unix_ms since = 0;

  /// The reply to a request whose results are not known yet.
  [[nodiscard]] static owed_reply to(const message& request, unix_ms now);
  [[nodiscard]] static owed_reply read(const message& m);
  [[nodiscard]] message as_message(unix_ms now, std::chrono::milliseconds delay) const;
  /// Then `chunk.last_line` is the number of the request's jobs.
  [[nodiscard]] bool awaits_results() const { return chunk.first_line == 0; }
};

/// The marker `asked`. Results are stored under a request's id, which a caller may also use for other requests.
[[nodiscard]] result_chunk request_marker(const message& request);
[[nodiscard]] std::string request_marker_name(const std::string& request_id);
/// How many different requests have this id, by the markers among `chunks`.
[[nodiscard]] std::size_t requests_with_id(const std::string& request_id, const std::vector<result_chunk>& chunks);

/// What a store knows of a request. Both are empty if its results are gone, or may be those of another request.
struct stored_answer {
  std::vector<result_chunk> results;  ///< of all its jobs, with the caller's address
  bool is_unfinished = false;
};
/// For a reply that `awaits_results`.
void find_answer(parts::result_store& store, const owed_reply& owed, transport::reply<stored_answer> then);

}  // namespace leveret::core
