/// Records, from which any program can learn what a job was after its message is gone (contracts/README.md, Records of
/// jobs). A record is a head of one line and the lines of a message as they are, so no job is decoded or written for
/// it, unless it has left its first message.
#pragma once

#include <set>
#include <string>
#include <string_view>

#include "handlers/attempt.hpp"
#include "message/message.hpp"
#include "pools/work.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// Adds records for the results of a settlement of `w`. `recorded` has the first messages whose lines earlier
/// settlements of `w` have stored. It is updated for the next one.
void record_ends(settlement& s, const work& w, std::set<std::string>& recorded, const std::string& worker, unix_ms now,
                 line_returner& returner);

/// Adds records that name the messages in which jobs of `from` continue. `with_lines`: the broker cannot show them.
void record_moves(settlement& s, const message& from, bool with_lines, unix_ms now, line_returner& returner);

/// Where the broker does not show its messages, a worker's report says that a job runs, and its result that this is
/// over. Jobs without results need a record for that. This stores one for the jobs of `m`, without waiting: runs that
/// began before `time` are over.
void record_left(transport& broker, const message& m, unix_ms time, line_returner& returner);

/// Adds a record of the error with which a cancelled job's handler has ended, if it had begun.
void record_interruption(settlement& s, const failed_line& cancelled, std::string_view queue, unix_ms now);

}  // namespace leveret::core
