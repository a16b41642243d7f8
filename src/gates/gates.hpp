/// Gates: where jobs wait without a thread, and where they keep their steps. See docs/adr/0058-gates.md.
///
/// A gate has a name, *entries* (values by key), *permits*, and *parked* messages. A parked message is a delayed
/// message that can leave early: the change that it waits for makes it due. Nothing else of it changes, so it keeps its
/// signature, and it joins the end of its queue. Messages that leave together keep the order in which they were parked.
#pragma once

#include <array>
#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "gates/names.hpp"
#include "message/message.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

/// The permits that the single job of a message has, or has when it leaves its gate: see `permits`.
inline constexpr const char* kHeaderPermit = "x-leveret-permit";
/// The gate with the steps of the message's single job, which has waited.
inline constexpr const char* kHeaderSteps = "x-leveret-steps";

/// The due time of a message that waits for a permit: the end of the year 9999. Too far for a std::chrono time point.
inline constexpr unix_ms kNeverDue = 253'402'300'799'000;
/// How long a gate stays after its last use, and after its job has finished.
inline constexpr std::chrono::milliseconds kUnusedGateStays = std::chrono::hours(24 * 366);
inline constexpr std::chrono::milliseconds kFinishedGateStays = std::chrono::hours(24);
/// How long children are kept that were staged and not let out.
inline constexpr std::chrono::milliseconds kStagedStay = std::chrono::hours(24);
/// As `most` of a limit: all jobs may run.
inline constexpr std::uint32_t kNoLimit = UINT32_MAX;

/// Where a number may be set for the gate of a limit: at the key `=KEY`, or else at `*`. The value is its digits.
/// Stores use it instead of the gate's `most`, unless that is kNoLimit. `gate` is empty for other gates than those of
/// limits.
struct number_keys {
  explicit number_keys(std::string_view limit_gate);
  std::string gate;
  std::array<std::string, 2> keys;
};
/// Its entries are `failed`, so that they can be replaced. An empty value removes an entry, and the gate with the last.
[[nodiscard]] bool is_numbers_gate(std::string_view gate) noexcept;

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

/// The content of kHeaderPermit.
struct permits {
  std::string ticket;  ///< names the message in the permits of these gates; the same in messages that replace it
  std::string origin;  ///< the queue to which the job's retries go
  std::vector<std::string> gates;
};
/// The fields with line feeds between them.
[[nodiscard]] std::string permits_text(const permits& held);
/// Nullopt if the header is missing or malformed.
[[nodiscard]] std::optional<permits> permits_of(const message& m);

// ---- changes ----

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

/// A message of children that waits for its `group_opening`, and is invisible until then. Staging the same number of a
/// group again has no effect.
struct staged_message {
  std::string group;
  std::uint64_t number = 0;  ///< from 0, in the order of the children
  message msg;
};

/// Lets out the staged messages of a group, all or none. In any case they are not staged afterwards. The checks are in
/// the order of `opening_status`. If all pass, it puts `step`, creates the gate `ends` with `children` as its `most`,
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

/// Gives back the permit that a ticket has, if it has one, and lets out what may leave then, also the ticket's own
/// message if it waits for the permit's rest. Has no effect on a gate that belongs to a job.
struct returned_permit {
  std::string gate;
  std::string ticket;
  /// The gate's new number of permits; 0: unchanged. When it becomes kNoLimit, no message waits for a rest any more.
  std::uint32_t most = 0;
  /// The next job with this permit must not start for so long. With 0, the permit keeps an earlier rest.
  std::chrono::milliseconds rest{0};
  /// Adds `most` permits that rest for so long, so that no further job starts until then. Creates the gate.
  std::chrono::milliseconds hold{0};

  /// Without a ticket and `most`, it says that a number was set. If the gate has fewer permits than that, messages that
  /// wait for the end of a rest give back their permits, and wait in their old places.
  [[nodiscard]] bool plans_again() const noexcept { return ticket.empty() && most == 0; }
};

/// What a message waits for, at most until its due time: a number of entries, or an entry with a key from `from` up to
/// but not including `to`. Without either, it waits only for its time.
///
/// It does not wait for a number of entries at an `ends_gate` that does not exist. The store has then lost the
/// children, as in a failover, and their parent must send them again.
struct gate_condition {
  std::string gate;
  std::uint64_t entries = 0;
  std::string from = {};
  std::string to = {};

  /// How many permits a message with a ticket needs. It has no range of keys, so `from` has the digits. Empty: 1.
  [[nodiscard]] std::uint32_t cost() const noexcept;
  void set_cost(std::uint32_t permits) { from = permits == 1 ? std::string() : std::to_string(permits); }
  /// Likewise, `to` has its `priority_word`.
  [[nodiscard]] job_priority priority() const noexcept {
    return to == "high" ? job_priority::high : to == "low" ? job_priority::low : job_priority::normal;
  }
};
[[nodiscard]] constexpr const char* priority_word(job_priority p) noexcept {
  return p == job_priority::high ? "high" : p == job_priority::low ? "low" : "";
}

/// Which priority gets a gate's next permit: as `priority_order`, but one whose message did not fit stays first.
struct permit_order {
  /// The last digit counts the starts. The one before it is 1 more than the priority that stays first, or 0.
  std::uint32_t state = 0;

  [[nodiscard]] std::array<job_priority, 3> now() const;
  void stay(job_priority p) noexcept { state = state % 10 + 10 * (static_cast<std::uint32_t>(p) + 1); }
  void started() noexcept { state = (state + 1) % 10; }
};

/// Parks a message with a single job, and creates its queue if necessary.
///
/// It leaves immediately, and without a permit, if its job was cancelled at `since` or later. `control::cancel` does
/// the same to a job that is parked already. Its idempotency key, unless that is held for a window, stays for a day
/// beyond its due time, or beyond a year from now if that is earlier.
///
/// **Without a ticket** it waits for `until`, and leaves immediately if that is true already. It is dropped if a
/// message with the same `job` and `since` is parked at this gate: the job has run twice. It may have permits that last
/// until its job ends. If it is dropped, they are given back, unless a parked message of its job has the same ticket.
///
/// **With a ticket** it waits for a permit of `until.gate`, and its due time is kNeverDue. It is dropped if
/// its ticket has a permit there, or is parked there for the same job. The gate is created if
/// necessary, and gets the number `most`. A permit is held by a ticket, or it rests until some time. The store lets out
/// the oldest message that is `ahead`, or else the oldest one of the priority that `permit_order` chooses, again and
/// again:
///
///  1. If there are more than `most` permits, it ignores so many resting ones, those whose rests end first. They stay
///     until then, because a worker of another version may raise `most` again.
///  2. The message takes the resting permit whose rest ends first, if that time has come;
///  3. else a new permit, if there are fewer than `most`;
///  4. else that resting permit. It is due when the rest ends, and counts as parked until then.
///  5. If no permit rests, it stays.
///
/// A message with a `cost` takes so many permits in this way, at most `most`: all of them, or none. No other message
/// leaves while it stays. Permits that were taken together are given back together, and count as one in step 1.
///
/// A permit that is given back, and whose rest is over, is removed. The gate stays as long as a permit is held or
/// rests, or a message waits for one. `purge` gives back the permits of the messages that it removes.
struct parked_message {
  message msg;
  std::string job;
  unix_ms since = 0;  ///< the job's `cancellable_since`
  gate_condition until;
  std::string ticket = {};
  std::uint32_t most = 0;
  bool ahead = false;

  /// What the SQL stores keep as `until.entries`, which a message with a ticket does not need.
  [[nodiscard]] std::uint64_t stored_entries() const { return ahead ? 1 : until.entries; }
};

/// Done in one transaction, in the order of the members. Then all messages that may leave their gates are let out.
struct gate_changes {
  std::vector<kept_gate> kept;
  std::vector<gate_entry> entries;
  std::vector<std::string> sealed;    ///< gates that are marked so, if they exist
  std::vector<std::string> finished;  ///< gates without an owner that are removed after kFinishedGateStays from now
  std::vector<staged_message> staged;
  std::optional<group_opening> opening;  ///< not in a settlement, like `staged`
  std::vector<returned_permit> returned;
  std::vector<parked_message> parked;
};

struct gate_answer {
  /// For each of `entries`: the value that is there instead, if an earlier one has won.
  std::vector<std::optional<std::string>> earlier;
  opening_status opening = opening_status::opened;
  std::string detail;
};

// ---- reading ----

/// Which of the gates with a prefix are meant. A PostgreSQL schema of an earlier release may answer with others too.
enum class gate_choice : std::uint8_t {
  all,
  in_use,   ///< a permit is held, or a message waits for one
  waiting,  ///< a message waits for a permit, or for the end of its permit's rest
  /// Instead of a page, an entry for each limit with such messages. It has only `gate`, which ends after the first
  /// tab, and `waiting_since`, which is that of the oldest message of all those gates.
  longest_wait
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
  std::uint32_t most = 0;              ///< of permits; for an `ends_gate` the number of children
  std::uint64_t held = 0;              ///< permits; a holder with a cost has several
  std::uint64_t waiting = 0;           ///< messages that wait for a permit, and have none
  std::vector<permit_holder> holders;  ///< by `since`, then by ticket
  unix_ms waiting_since = 0;           ///< the time in the id of the oldest of the `waiting` messages; 0: unknown
  // Set if the query asks for holders:
  std::uint64_t running = 0;  ///< holders whose permits have begun
  std::uint64_t planned = 0;  ///< holders whose messages wait for the end of a rest
  unix_ms planned_since = 0;  ///< the time in the id of the first of these to leave; 0: unknown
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

/// What a handler that asks to wait says about it.
struct job_wait {
  std::string steps;  ///< its `steps_gate`
  gate_condition until;
  unix_ms due = 0;
};

}  // namespace leveret::core
