/// Named failpoints: moments at which tests stop, kill or delay a process, or make it skip a step. They act only with
/// LEVERET_FAULT_POINTS, which the builds of tests define (CMakeLists.txt) for faults.cpp.
///
/// The environment variable LEVERET_FAULT_POINT names a point, an action and optionally which hit of this process is
/// meant, counted from 1: `after_effect:KILL:5`. Each child process of a pool counts its own hits. An unknown name ends
/// the process at its start or at its next point, because a test with a misspelt point could not fail.
///
///   point            the moment, in the order of a job's way
///   after_delivery   the tracker has a delivery, and none of its jobs has run
///   in_block         a child of a process pool has found a message, and has not checked whether it is still there
///   in_take          a child of a process pool has taken a line, and has not published which
///   in_child         a child of a process pool has taken a line, and its handler has not begun
///   after_effect     a handler has returned, and the job's outcome is not computed yet
///   after_result     the outcome is computed (a result, a retry's line or a dead record) and not passed on
///   in_io_process    a process pool has read a result or a failure that a child wrote, and has not used it
///   before_settle    a delivery's settlement is made, and the transport does not have it
///   after_offer      SQLite: a sender has offered its message to another process, and has not looked for the answer
///   before_commit    SQLite: a transaction is complete except for its commit. PostgreSQL: it is about to be sent
///   after_commit     SQLite, PostgreSQL: the transaction is committed, and no caller knows
///   after_reserve    a key is reserved in the store next to a broker, and its message is not published
///   before_mark      that message, or one that is moved out of the store, is confirmed, and the store does not know
///   before_ack       RabbitMQ: everything that a settlement publishes is confirmed, and no acknowledgement is sent
///   after_settle     the tracker learns that a delivery is settled, and has noted nothing
///   round            SQLite: the writer's thread looks for work
///   checkpoint_lock  SQLite: the step that keeps writers out of a checkpoint
///
///   action   what happens                                                               without a number, at
///   STOP     the process writes so to standard error, and gets SIGSTOP                  the first hit
///   KILL     the same with SIGKILL                                                      the first hit
///   PAUSE    the thread waits for 50 ms, so that operations meet in one transaction     every hit
///   SKIP     the step is skipped: the only action of checkpoint_lock, and of no other   every hit
#pragma once

#include <cstddef>
#include <cstdint>
#include <string_view>

namespace leveret::core::faults {

enum class point : std::uint8_t {
  after_delivery,
  in_block,
  in_take,
  in_child,
  after_effect,
  after_result,
  in_io_process,
  before_settle,
  after_offer,
  before_commit,
  after_commit,
  after_reserve,
  before_mark,
  before_ack,
  after_settle,
  round,
  checkpoint_lock
};

inline constexpr std::string_view kNames[] = {
    "after_delivery", "in_block",      "in_take",      "in_child",      "after_effect",   "after_result",
    "in_io_process",  "before_settle", "after_offer",  "before_commit", "after_commit",   "after_reserve",
    "before_mark",    "before_ack",    "after_settle", "round",         "checkpoint_lock"};
inline constexpr std::size_t kPoints = sizeof kNames / sizeof kNames[0];
static_assert(kPoints == static_cast<std::size_t>(point::checkpoint_lock) + 1);

/// Marks a moment.
void hit(point here) noexcept;

/// Whether to skip a step.
bool skips(point here) noexcept;

/// A threshold. Tests lower it with an environment variable, so that they need not write megabytes to reach it.
std::int64_t threshold(const char* variable, std::int64_t usual);

}  // namespace leveret::core::faults
