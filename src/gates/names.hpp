/// Gates: where jobs wait without a thread, and where they keep their steps. See docs/adr/0058-gates.md.
///
/// A gate has a name, *entries* (values by key), *permits*, and *parked* messages. Only this file makes and parses the
/// names, also for Python (bindings/gate_names.cpp). They are stored, so they must not change.
///
/// | gate | entries | parked there |
/// | --- | --- | --- |
/// | `job ID SINCE` | the steps of a job | the job while it sleeps |
/// | `catch ID SINCE` | none: the job catches its cancellation. Sealed once its undo has begun | |
/// | `told ID` | what `tell` has sent to jobs with this id | a job that waits for it |
/// | `sent GROUP` | a group of children: see `sent_children` | |
/// | `ends GROUP` | how each of them ended, by its id | their parent |
/// | `limit NAME⇥PER⇥BY⇥KEY` | | jobs that wait for a permit |
/// | `limit NAME⇥PER⇥BY⇥␟WIDTH HASH␟KEY` | | a *line*: jobs that need the same gates of several limits |
/// | `numbers NAME⇥PER⇥BY⇥` | what `set_limit` has set | |
/// | `order QUEUE⇥00⇥*⇥KEY` | | jobs in strict order that wait for their turn (turns.hpp) |
/// | `parked QUEUE⇥MESSAGE` | next to RabbitMQ: the jobs that have left that message for a gate | |
/// | `versions` | the versions of tasks with which jobs have begun | |
///
/// PER is in milliseconds, and `00` for a limit until a job's end: older programs read a number there. With a cost, BY
/// ends with ` cost=` and its name. A turn has a prefix of its own, because older workers lift unknown limits.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "message/message.hpp"

namespace leveret::core {

/// In the order of the table.
enum class gate_kind : std::uint8_t { steps, catches, told, sent, ends, limit, numbers, turn, parked, versions, other };

[[nodiscard]] gate_kind kind_of_gate(std::string_view gate) noexcept;
/// What the names of all gates of a kind begin with.
[[nodiscard]] std::string gates_of_kind(gate_kind kind);
[[nodiscard]] inline bool is_turn_gate(std::string_view gate) noexcept { return kind_of_gate(gate) == gate_kind::turn; }
[[nodiscard]] inline bool has_permits(std::string_view gate) noexcept {
  return kind_of_gate(gate) == gate_kind::limit || is_turn_gate(gate);
}

// ---- of jobs ----

/// `first_since` tells apart jobs that have the same id one after another: see codec/id_since.hpp.
[[nodiscard]] std::string steps_gate(std::string_view job, unix_ms first_since);
/// What the names of these gates begin with, for all jobs with an id.
[[nodiscard]] std::string steps_gates(std::string_view job);
/// The `first_since` in the name of such a gate. Nullopt for other gates.
[[nodiscard]] std::optional<unix_ms> first_since_of_gate(std::string_view gate);
/// The gate that belongs to this `steps_gate` if its job catches its cancellation.
[[nodiscard]] std::string catch_gate(std::string_view steps);
[[nodiscard]] std::string told_gate(std::string_view job);
/// The gate whose entries have the ids of the jobs that were parked from a message without a hand-over.
[[nodiscard]] std::string parked_gate(const message& m);

// ---- of children ----

[[nodiscard]] std::string sent_gate(std::string_view group);
[[nodiscard]] std::string ends_gate(std::string_view group);
/// The group of an `ends_gate`. Empty for other gates.
[[nodiscard]] std::string_view group_of_gate(std::string_view gate);

/// The reply address of children. Wherever a transport stores a result for it, it also puts the entries of
/// `ends_of_children` (codec/child_ends.hpp), in the same transaction.
[[nodiscard]] std::string reply_of_group(std::string_view group);
[[nodiscard]] bool is_group_reply(std::string_view reply) noexcept;
/// Empty for other addresses.
[[nodiscard]] std::string_view group_of_reply(std::string_view reply);
[[nodiscard]] std::string gate_of_reply(std::string_view reply);

// ---- of limits and turns ----

/// What tells one limit from another.
struct limit_name {
  std::string name;
  std::chrono::milliseconds per{0};  ///< 0: not a rate
  bool until_end = false;
  std::string by;    ///< the parameter or header that gives the key, or empty
  std::string cost;  ///< the parameter that gives the cost, or empty
};

/// A *limit*: what the names of the gates of all its keys begin with. A limit without a name gets that of its task. A
/// named one has `*` as its `by` and `cost`, because its tasks may differ in them.
[[nodiscard]] std::string limit_gates(std::string_view task, const limit_name& declared);
/// `key` is a `key_text`.
[[nodiscard]] std::string gate_of_key(std::string_view limit, std::string_view key);
/// `queue` is a `strict_queue`. The name reads as that of a limit until the job's end.
[[nodiscard]] std::string turn_gate(std::string_view queue, std::string_view key);
/// The gate with the numbers that were set for a gate's limit. Empty unless its kind is `limit`.
[[nodiscard]] std::string numbers_gate(std::string_view gate);
[[nodiscard]] std::string limit_of_numbers(std::string_view numbers);

// These are for the kinds `limit`, `turn` and `numbers`.
[[nodiscard]] limit_name read_limit_name(std::string_view gate);
[[nodiscard]] std::string_view limit_of_gate(std::string_view gate);
[[nodiscard]] std::string_view key_of_gate(std::string_view gate);
/// A name behind those of all keys of a gate's limit.
[[nodiscard]] std::string behind_limit(std::string_view gate);
/// What the gates of all limits with a name begin with. `read_limit_name` finds the name in it.
[[nodiscard]] std::string gates_named(gate_kind kind, std::string_view name);
/// That part of a gate's name.
[[nodiscard]] std::string_view gates_named_like(std::string_view gate);

// ---- of lines ----

/// A line is a reserved key of one of its jobs' limits, because older workers lift unknown limits. No `key_text` has a
/// control character. It has as many permits as `gate`, but at most `max_width`. `hash` tells it from other lines.
[[nodiscard]] std::string line_gate(std::string_view gate, std::uint32_t max_width, std::uint64_t hash);
/// What the names of a limit's lines begin with.
[[nodiscard]] std::string line_gates(std::string_view limit);
[[nodiscard]] bool is_line(std::string_view gate) noexcept;
/// The `gate` of a line. Any other name stays as it is.
[[nodiscard]] std::string gate_of_line(std::string_view line);
[[nodiscard]] std::uint32_t max_width_of(std::string_view line);

}  // namespace leveret::core
