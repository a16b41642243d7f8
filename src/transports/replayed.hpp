/// What stores of results note about dead jobs that are replayed.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/action_progress.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// The start of the error of a job that RabbitMQ itself has made dead. No worker has released such a job's key.
inline constexpr const char* kDeadLettered = "the broker dead-lettered it";

/// Calls `decide` for a dead job, and drops the replay if the job's success is stored. If the record has no address for
/// results, the address comes from the job's earlier end. `ends_of` returns what is stored about a message, and is
/// called only if the job is to be replayed. `is_held` tells whether a job has a key: see `dead_fate::if_id_taken`.
[[nodiscard]] dead_fate decide_with_reply(const dead_decision& decide, browse_entry entry,
                                          const std::function<std::vector<result_chunk>(const std::string&)>& ends_of,
                                          const std::function<bool(const std::string&)>& is_held);

/// Whether the key of a dead job's chosen id is still its own. `ends` is what is stored for the id.
[[nodiscard]] bool has_kept_its_id(const browse_entry& dead, std::vector<result_chunk> ends);

/// Lets `progress`, unless it is null, count the jobs of a decision and end its pass. A job may be counted twice.
[[nodiscard]] dead_decision watched(dead_decision decide, shared_progress progress);

/// For a broker that has no results itself: lets each fate of `decide` look at `store` and change it, as a broker with
/// results does in its transaction. `store` must outlive the decision.
[[nodiscard]] dead_decision noting_in(parts::result_store& store, dead_decision decide);

/// What to store when `dead` runs again in the message `again`, so that its earlier end is no longer valid. Returns
/// nullopt for a job with a chosen id, whose results are not kept.
[[nodiscard]] std::optional<result_chunk> replayed_chunk(const browse_entry& dead, const message& again);

/// The id of the message that runs the job again, from a chunk that `replayed_chunk` made. Empty for other chunks.
[[nodiscard]] std::string replayed_in(std::string_view chunk);

/// Whether the application chose the id of the message's job. The claim then names the job by this id, not by the
/// message, and the same id in another message is a new send.
[[nodiscard]] bool has_chosen_id(const message& m);
/// What to store before such a job can end, so that the end of an earlier job with the same id is no longer valid.
/// Returns nullopt for other messages.
[[nodiscard]] std::optional<result_chunk> restarted_chunk(const message& m);

}  // namespace leveret::core
