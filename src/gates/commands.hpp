/// The changes that a store makes to its gates. `apply_changes` (apply.hpp) makes them.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "gates/headers.hpp"
#include "gates/names.hpp"
#include "gates/waits.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// How long a gate stays after its last use, and after its job has finished.
inline constexpr std::chrono::milliseconds kUnusedGateStays = std::chrono::hours(24 * 366);
inline constexpr std::chrono::milliseconds kFinishedGateStays = std::chrono::hours(24);
/// How long children are kept that were staged and not let out.
inline constexpr std::chrono::milliseconds kStagedStay = std::chrono::hours(24);
/// As `most` of a limit: all jobs may run.
inline constexpr std::uint32_t kNoLimit = UINT32_MAX;

// ---- the journal ----

/// Creates a gate if it does not exist, and keeps it for at least `keep` from now.
struct kept_gate {
  std::string gate;
  std::string job;  ///< the id of the job to which it belongs
  /// If set, the gate has no lifetime of its own, and is removed after this other gate of the same job.
  std::string owner = {};
  std::chrono::milliseconds keep = kUnusedGateStays;
};

/// The first value of a key wins. Only a `failed` one is replaced by a later one, and not in a sealed gate. An entry
/// for a gate that does not exist is dropped. Keys are compared as bytes.
struct gate_entry {
  std::string gate;
  std::string key;
  std::string value;
  bool failed = false;
  unix_ms time = 0;  ///< when it was stored; set by the store
};

// ---- children ----

/// A message of children that waits for its `group_opening`, and is invisible until then. Staging the same number of a
/// group again has no effect.
struct staged_message {
  std::string group;
  std::uint64_t number = 0;  ///< from 0, in the order of the children
  message msg;
};

/// Lets out the staged messages of a group, all or none. In any case they are not staged afterwards. The checks are in
/// the order of `opening_status`. If all pass, it puts `step`, creates the gate `ends` for so many `children`,
/// and publishes the messages in order, with their claims and their `restarted_chunk`.
struct group_opening {
  std::string group;
  std::uint64_t messages = 0;
  std::uint32_t children = 0;
  gate_entry step;
  kept_gate ends;     ///< its job is the parent
  unix_ms since = 0;  ///< the parent's `cancellable_since`
  /// What a claimed key's value has in front of the job's id: see store_claims.hpp.
  std::string claim_prefix = {};
};

enum class opening_status : std::uint8_t {
  opened,
  earlier,     ///< `step` is there already; the detail is its value
  cancelled,   ///< the parent was cancelled, at `since` or later
  incomplete,  ///< not all messages are staged
  id_taken     ///< another job, or an earlier message of the group, has a claimed key; the detail is the child's id
};

// ---- permits ----

/// Asks for the permits that a `parked_message` waits for. Creates the gate if necessary.
struct acquire_permit {
  std::string ticket;      ///< who will hold them
  std::uint32_t most = 0;  ///< the gate's new number of permits
};

/// Gives a gate the number of permits that the code declares. When it becomes kNoLimit, no message waits for a rest any
/// more.
struct declare_limit {
  std::string gate;
  std::uint32_t most = 1;
};

/// Gives back the permits that a ticket has, if it has some. Lets out the ticket's own message if it waits for their
/// rest.
struct release_permit {
  std::string gate;
  std::string ticket;
  std::uint32_t most = 0;  ///< as in `declare_limit`; 0: unchanged
  /// The next job with this permit must not start for so long. With 0, the permit keeps an earlier rest.
  std::chrono::milliseconds rest{0};
};

/// Adds as many resting permits as the gate may have, so that no further job starts for `time`. Creates the gate.
struct hold_gate {
  std::string gate;
  std::uint32_t most = 1;  ///< as in `declare_limit`
  std::chrono::milliseconds time{1};
};

/// Sets the number of a limit at run time. It applies instead of the declared one, unless that is kNoLimit.
struct set_limit {
  std::string limit;                  ///< its `limit_gates`
  std::optional<std::string> key;     ///< nullopt: all keys that have no number of their own
  std::optional<std::uint32_t> most;  ///< nullopt removes the number
};

/// Follows a `set_limit`, for each gate with waiting messages. If the gate has fewer permits than its number, messages
/// that wait for the end of a rest give back their permits, and wait in their old places.
struct plan_again {
  std::string gate;
};

/// None of them has an effect on a gate that belongs to a job.
using permit_change = std::variant<release_permit, declare_limit, hold_gate, plan_again>;

// ---- parking ----

/// One of a job's limits, and the headers of its message if it must wait there.
struct limit_variant {
  std::string gate;
  std::uint32_t most = 1;  ///< as in `acquire_permit`
  permit_wait wait;
  std::vector<header> headers;
};

/// The variants of a message whose job has several limits: see admission.hpp. Headers are signed, so the worker
/// supplies all that the store may choose.
struct admission {
  std::vector<limit_variant> limits;  ///< at least one
  std::vector<header> admitted;       ///< with all permits
};

/// Parks a message with a single job, and creates its queue if necessary.
///
/// It leaves immediately, and without a permit, if its job was cancelled at `since` or later. `control::cancel` does
/// the same to a job that is parked already. Its idempotency key, unless that is held for a window, stays for a day
/// beyond its due time, or beyond a year from now if that is earlier.
///
/// **With a `permit_wait`** its due time is kNeverDue. It is dropped if its ticket has a permit of the gate, or is
/// parked there for the same job.
///
/// **With another wait** it leaves immediately if that is over already. It is dropped if a message with the same `job`
/// and `since` is parked at this gate: the job has run twice. It may have permits that last until its job ends. If it
/// is dropped, they are given back, unless a parked message of its job has the same ticket.
struct parked_message {
  message msg;
  std::string job;
  unix_ms since = 0;  ///< the job's `cancellable_since`
  gate_condition until;
  acquire_permit acquire = {};  ///< with a `permit_wait`, and only then
  /// The store parks one of these instead, unless an earlier release has set up its PostgreSQL schema.
  std::shared_ptr<const admission> variants = {};
};

/// Done in one transaction, in the order of the members. Then all messages that may leave their gates are let out.
struct gate_changes {
  std::vector<kept_gate> kept;
  std::vector<gate_entry> entries;
  std::vector<std::string> sealed;    ///< gates that are marked so, if they exist
  std::vector<std::string> finished;  ///< gates without an owner that are removed after kFinishedGateStays from now
  std::vector<staged_message> staged;
  std::optional<group_opening> opening;  ///< not in a settlement, like `staged`
  std::vector<set_limit> numbers;        ///< not in a settlement
  std::vector<permit_change> permit_changes;
  std::vector<parked_message> parked;
};

struct gate_answer {
  /// For each of `entries`: the value that is there instead, if an earlier one has won.
  std::vector<std::optional<std::string>> earlier;
  opening_status opening = opening_status::opened;
  std::string detail;
};

}  // namespace leveret::core
