/// Decides what to do with a message that was returned. A crash should cost only the job that caused it, and not its
/// neighbours. Pure functions.
///
/// A returned message runs again in its queue twice, because most crashes are not its fault, and RabbitMQ
/// counts a clean return too. At the third return, the whole message moves to `<queue>.suspects`, which every worker
/// consumes with a window of one message. If it crashes a worker there too, it is split into single jobs. From then on
/// a crash counts only for one job, and after `max_crashes` of them the job is dead.
///
/// A classic queue of RabbitMQ tells only that a message was returned, and not how often. Such a message is published
/// again with the count in a header, before it runs.
///
/// A job that no fault may start twice is dead as soon as it may have begun (message/crashes.hpp).
#pragma once

#include <cstdint>

#include "message/crashes.hpp"
#include "message/message.hpp"

namespace leveret::core {

enum class redelivery_action { run, count_return, move_to_suspects, split_into_singles, dead_crashed };

inline constexpr std::int32_t kReturnsInPlace = 2;
inline constexpr const char* kSuspectBatch = "batch";
inline constexpr const char* kSuspectSingle = "single";
/// How many entries the steps of the message's only job had when its crashes were last forgiven.
inline constexpr const char* kHeaderKept = "x-leveret-steps-kept";

/// The crashes of a delivery: those that the broker counted, and those from before the last clean return. A
/// return that the broker has not counted is one.
[[nodiscard]] std::int32_t crashes_of(const delivery& d);

/// Adds them to a message that is published again.
void charge_crashes(message& m, std::int32_t crashes);

/// Returns true if the only job of `d` has kept a new step, which `entries` of its gate tell. Then a suspect has no
/// crashes any more, and another job runs in its queue once more. That lasts only if the message is published again.
bool forgive_crashes(delivery& d, bool suspects, std::uint64_t entries);

/// Whether a suspect has crashed a worker in quarantine, or would be dead after doing so (quarantine.hpp).
[[nodiscard]] bool must_run_alone(const delivery& d, std::int32_t max_crashes);

/// `suspects`: the delivery came from a suspects queue. `isolate`: the queue has one.
/// `max_crashes`: the worker's limit, which a message can override. `marks_begin`: workers mark a message when its
/// job begins, which needs `broker_behaviour::replaces_in_place`.
[[nodiscard]] redelivery_action on_return(const delivery& d, bool suspects, bool isolate, std::int32_t max_crashes,
                                          bool marks_begin = true);

}  // namespace leveret::core
