/// The markers about a message in the store next to its broker (contracts/README.md, Markers).
#pragma once

#include <chrono>
#include <string>
#include <string_view>
#include <unordered_set>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// Markers that are stored like results are chunks for this address, which no program watches.
inline constexpr const char* kMarkersAddress = "leveret.notes";
/// How long the markers `begun` and `moved` stay. A missing `begun` says nothing about a message that is older than
/// half of this.
inline constexpr std::chrono::hours kMarkerTtl{48};
/// The marker `moved` starts with this if no job is left in the message.
inline constexpr const char* kAllMoved = "all ";
/// The marker `begun` starts with this if the job has not begun, but was about to go on in another message.
inline constexpr const char* kLeftUnbegun = "left ";
/// The ids of the chunks of with_store/redis/dead_outbox.hpp start with this. `erase` removes such a chunk, or all of
/// its id if it names no data.
inline constexpr const char* kDyingMarker = "dying\t";
/// A message from that outbox to a dead queue, whose body is a dead record.
inline constexpr const char* kHeaderDeadRecord = "x-leveret-dead-record";

/// Another program may use an id for several messages, and send one message to several queues.
[[nodiscard]] std::string marker_name(const char* kind, const message& m);
[[nodiscard]] result_chunk marker_chunk(const char* kind, const message& m, std::string data);

/// Adds the ids of a marker, which has one in each line.
void add_marked(std::unordered_set<std::string_view>& to, std::string_view ids);
/// The ids of the jobs that have left the message. Valid as long as `chunks`.
[[nodiscard]] std::unordered_set<std::string_view> marked_as_ended(const message& m,
                                                                   const std::vector<result_chunk>& chunks);

}  // namespace leveret::core
