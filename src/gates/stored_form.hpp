/// How the types of this room are stored. Earlier releases read these forms, so several facts share a column here. No
/// other C++ or Python file knows that. PostgreSQL's functions read the same forms. Give a new fact a column of its
/// own.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "gates/commands.hpp"
#include "gates/permit_order.hpp"

namespace leveret::core {

/// The columns of a parked message.
///
/// | wait | entries | from | to |
/// | --- | --- | --- | --- |
/// | timer | 0 | | |
/// | signal | 0 | `from` | `to` |
/// | children | `count` | | |
/// | permit | 1 if `ahead` | the digits of `cost`, unless it is 1 | the `stored_priority` |
struct stored_wait {
  std::uint64_t entries = 0;
  std::string from = {};
  std::string to = {};
};
[[nodiscard]] stored_wait stored_form(const gate_condition& until);
[[nodiscard]] gate_condition read_wait(std::string gate, stored_wait stored, bool is_for_permit);
[[nodiscard]] permit_wait read_permit_wait(const stored_wait& stored);
[[nodiscard]] const char* stored_priority(job_priority p) noexcept;

/// PostgreSQL's row for each `permit_change`. Without a ticket and `most`, it is a `plan_again`.
struct stored_change {
  std::string gate;
  std::string ticket = {};
  std::int64_t most = 0;
  std::int64_t rest_ms = 0;
  std::int64_t hold_ms = 0;
};
[[nodiscard]] stored_change stored_form(const permit_change& change);

/// A number is an entry of the limit's `numbers_gate`, whose value is its digits. It is marked as `failed`, so that it
/// can be replaced. On PostgreSQL, an empty value removes it.
struct stored_number {
  kept_gate gate;
  gate_entry entry;
};
[[nodiscard]] stored_number stored_form(const set_limit& number);
[[nodiscard]] set_limit read_set_limit(const gate_entry& entry);
/// The key of that entry: `=KEY`, or `*` for all keys. Entries are in the order of the keys, after that for all.
[[nodiscard]] std::string stored_number_key(std::optional<std::string_view> key);

/// A gate's column `most` has the number of children for an `ends_gate`. `Gate` is a gate_row or a gate_info.
template <class Gate>
void read_most(std::string_view name, std::int64_t stored, Gate& into) {
  (kind_of_gate(name) == gate_kind::ends ? into.children : into.most) = static_cast<std::uint32_t>(stored);
}
template <class Gate>
[[nodiscard]] std::int64_t stored_most(const Gate& g) {
  return g.children != 0 ? g.children : g.most;
}

/// The last digit counts the starts. The one before it is 1 more than the priority that stays first, or 0.
[[nodiscard]] permit_order read_permit_order(std::int64_t stored);
/// SQLite's column `sealed` of a gate has that number in its higher bits.
[[nodiscard]] std::int64_t stored_seal(bool sealed, const permit_order& order);
[[nodiscard]] std::pair<bool, permit_order> read_seal(std::int64_t stored);

/// SQLite's column `queue` of a row for several permits ends with a tab and their number.
[[nodiscard]] std::string stored_queue_and_count(const std::string& queue, std::int64_t count);
[[nodiscard]] std::pair<std::string, std::int64_t> read_queue_and_count(std::string_view stored);

// For SQLite's statements: that number, whether a parked message is ahead, and the column with its priority.
#define LEVERET_PERMIT_COUNT "iif(instr(queue, char(9)), substr(queue, instr(queue, char(9)) + 1) + 0, 1)"
#define LEVERET_IS_AHEAD "entries = 1"
#define LEVERET_PRIORITY_COLUMN "to_key"

/// The value of an entry of a `sent_gate`: one message of children. The keys are in the order of the children.
struct sent_children {
  std::string root;  ///< their ids are `root/1`, `root/2`, …
  std::uint32_t jobs = 0;
  std::string queue;
  std::string task;
};
/// The four fields with spaces between them.
[[nodiscard]] std::string sent_text(const sent_children& sent);
[[nodiscard]] std::optional<sent_children> read_sent(std::string_view text);

}  // namespace leveret::core
