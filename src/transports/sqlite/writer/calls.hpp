/// The calls of `transport` that are more than one call of the store.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "transports/sqlite/writer/operations.hpp"

namespace leveret::core::sqlite {

[[nodiscard]] or_failure<std::vector<queue_stats>> read_stats(store& db, const std::string& queue, const seat& here,
                                                              unix_ms now);
/// With `ids`: these jobs instead of a page.
[[nodiscard]] or_failure<browse_page> read_dead(store& db, const std::string& queue, const std::string& cursor,
                                                std::size_t limit, const std::optional<std::set<std::string>>& ids);
[[nodiscard]] or_failure<message_page> read_messages(store& db, const browse_query& query, const seat& here,
                                                     unix_ms now);
[[nodiscard]] std::vector<result_chunk> read_results(store& db, const std::vector<std::string>& message_ids);
/// As result_store::keep_results.
[[nodiscard]] change_op adding_results(std::vector<result_chunk> results, transport::done then);
/// Whether the disk has room for a settlement that also frees some bytes. Drops its records if they are in the way.
[[nodiscard]] bool fit_to_disk(store& db, settlement& s, std::uint64_t freed);
/// Stores what follows from a settlement, without its notices and the messages of `publish` in front of `first`.
void add_effects(store& db, const settlement& s, std::size_t first, unix_ms now);
void add_notices(store& db, std::vector<message> notices, unix_ms now);
/// As hand_over_store::hand_over. `path` is the file's.
[[nodiscard]] or_failure<std::vector<std::string>> take_over(store& db, const handed_jobs& jobs,
                                                             const std::string& path, unix_ms now);
[[nodiscard]] std::vector<cancel_outcome> cancel_jobs(store& db, const std::vector<cancellation>& jobs, unix_ms now);
/// As message_index::end_waiting and result_store::erase. On a nearly full disk they take several transactions.
[[nodiscard]] removal_op ending(std::vector<waiting_change> changes, transport::reply<std::vector<bool>> then);
[[nodiscard]] removal_op erasing(erasure what, transport::done then);
[[nodiscard]] removal_op purging(const std::string& queue, transport::reply<std::uint64_t> then);
[[nodiscard]] removal_op revising(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                                  transport::reply<std::uint64_t> then);

}  // namespace leveret::core::sqlite
