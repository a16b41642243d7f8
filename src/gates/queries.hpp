/// What a store is asked about its gates, and what it answers.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "gates/commands.hpp"

namespace leveret::core {

/// Which of the gates with a prefix are meant. A PostgreSQL schema of an earlier release may answer with others too.
enum class gate_choice : std::uint8_t {
  all,
  in_use,   ///< a permit is held, or a message waits for one
  waiting,  ///< a message waits for a permit, or for the end of its permit's rest
  /// Instead of a page, an entry for each limit with such messages. It has only `gate`, which is a
  /// `gates_named`, and `waiting_since`, which is that of the oldest message of all those gates. Lines are left out.
  longest_wait,
  /// Instead of a page, those with the most parked messages; among equal ones, those with the oldest. They are in this
  /// order, and have only `gate`. The prefix must be a `limit_of_gate`. That earlier schema answers with none.
  /// Lines are left out too.
  most_parked
};

/// Asks for the gates with these names, for those of these jobs, or for a page of those whose names have a prefix.
struct gate_query {
  std::vector<std::string> names = {};
  std::vector<std::string> jobs = {};
  std::string prefix = {};
  std::string after = {};  ///< with `prefix`: the last name of the previous page
  std::size_t limit = 1000;
  std::size_t holders = 0;  ///< how many to list of each gate
  gate_choice choice = gate_choice::all;
};

struct permit_holder {
  std::string ticket;
  std::string job;
  std::string queue;
  unix_ms since = 0;  ///< when it got the permit, or when the permit's rest ends if that is later
};

struct gate_info {
  std::string gate;
  std::string job;
  std::string owner;
  std::uint64_t entries = 0;
  std::uint64_t failed = 0;  ///< of the entries
  bool sealed = false;
  std::uint32_t most = 0;              ///< the declared number of permits
  std::uint64_t held = 0;              ///< permits; a holder with a cost has several
  std::uint64_t waiting = 0;           ///< messages that wait for a permit, and have none
  std::vector<permit_holder> holders;  ///< by `since`, then by ticket
  unix_ms waiting_since = 0;           ///< the time in the id of the oldest of the `waiting` messages; 0: unknown
  std::uint32_t children = 0;          ///< of an `ends_gate`
  // Set if the query asks for holders:
  std::uint64_t running = 0;  ///< holders whose permits have begun
  std::uint64_t planned = 0;  ///< holders whose messages wait for the end of a rest
  unix_ms planned_since = 0;  ///< the time in the id of the first of these to leave; 0: unknown
  /// Of a line: the gate of a limit or another line at which its oldest parked holder waits. Empty if there is none.
  std::string blocked_by = {};
};

/// Builds the answer for gate_choice::longest_wait. Gates must come in the order of their names. Ignores a `since` of
/// 0.
void add_longest_wait(std::vector<gate_info>& limits, std::string_view gate, unix_ms since);

/// What the gates of a job say about it.
struct job_gates {
  std::string steps;  ///< its `steps_gate`
  unix_ms first_since = 0;
  bool has_returned = false;  ///< and was not cancelled before
  bool catches = false;       ///< it has a `catch_gate`, and has not returned
  bool undoes = false;        ///< that gate is sealed
};
/// By id: the last job with that id that has steps.
[[nodiscard]] std::map<std::string, job_gates> last_gates(const std::vector<gate_info>& gates);

/// A page of entries ends with the one that brings its values to this size.
inline constexpr std::size_t kEntryPageBytes = 2u << 20;

/// Asks for the entries with these keys, in this order. Without keys: for all from the key `from` on, by key.
struct entry_query {
  std::string gate;
  std::vector<std::string> keys = {};
  std::string from = {};
  std::size_t limit = 1000;
};

struct entry_page {
  std::vector<gate_entry> entries;
  bool more = false;  ///< `limit` or kEntryPageBytes has left out entries
};

}  // namespace leveret::core
