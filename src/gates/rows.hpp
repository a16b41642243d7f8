/// What the rules of gates need from a store: four tables, within one transaction. A table finds, adds and removes
/// rows, and decides nothing. Memory and SQLite have such tables. PostgreSQL has the rules in SQL, and
/// tests/conformance/gates_random.cpp compares it with them.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "gates/commands.hpp"
#include "gates/permit_order.hpp"
#include "gates/queries.hpp"
#include "message/claim.hpp"

namespace leveret::core {

struct gate_row {
  std::int64_t key = 0;  ///< the store's own
  std::string name;
  std::string job;
  std::string owner;
  unix_ms expires = 0;  ///< 0: it has no lifetime of its own now
  bool sealed = false;
  std::uint32_t most = 0;      ///< the declared number of permits
  std::uint32_t children = 0;  ///< of an `ends_gate`
  permit_order order = {};
  // The rules keep these counts.
  std::int64_t entries = 0;
  std::int64_t failed = 0;
  std::int64_t held = 0;
  std::int64_t resting = 0;
  std::int64_t waiting = 0;

  /// The part of an answer that needs no other row.
  [[nodiscard]] gate_info info() const {
    const auto count = [](std::int64_t n) { return static_cast<std::uint64_t>(n); };
    return {name,           job, owner, count(entries), count(failed), sealed, most, count(held),
            count(waiting), {},  0,     children};
  }
};

/// Permits that were taken together.
struct permit_row {
  std::int64_t key = 0;  ///< set by the store; later rows have higher keys
  std::int64_t count = 0;
  unix_ms rests_until = 0;
  permit_holder holder = {};  ///< without a ticket, they rest
};

struct parked_row {
  unix_ms due = 0;
  std::string job;
  unix_ms since = 0;
  gate_condition until;
  std::string ticket;
  // The store sets the others.
  std::int64_t msg = 0;    ///< in the order of parking
  bool is_delayed = true;  ///< false: the message has become due, or an older program has removed it
  std::int64_t queue = 0;  ///< the rules do not read these three
  std::int64_t jobs = 0;
  std::int64_t bytes = 0;

  [[nodiscard]] bool is_parked(unix_ms now) const { return is_delayed && due > now; }
  [[nodiscard]] bool waits_for_permit() const { return until.permit() != nullptr && due == kNeverDue; }
};

/// Gates and their entries.
class gate_table {
 public:
  virtual ~gate_table() = default;
  [[nodiscard]] virtual std::optional<gate_row> find(const std::string& name) = 0;
  /// Returns the key for a new gate. `save` or `drop` follows in the same transaction.
  [[nodiscard]] virtual std::int64_t create(const std::string& name) = 0;
  virtual void save(const gate_row& g) = 0;
  virtual void drop(const gate_row& g) = 0;

  [[nodiscard]] virtual std::optional<gate_entry> find_entry(const gate_row& g, const std::string& key) = 0;
  [[nodiscard]] virtual bool has_entry(const gate_row& g, const signal_wait& range) = 0;
  /// Returns false if its key is taken.
  virtual bool add_entry(const gate_row& g, const gate_entry& entry, unix_ms time) = 0;
  virtual void replace_entry(const gate_row& g, const gate_entry& entry, unix_ms time) = 0;
  /// Returns false if there is none.
  virtual bool drop_entry(const gate_row& g, const std::string& key) = 0;
};

class permit_table {
 public:
  virtual ~permit_table() = default;
  /// Returns false if its ticket has a row already.
  virtual bool add(const gate_row& g, const permit_row& row) = 0;
  virtual void drop(const gate_row& g, const permit_row& row) = 0;

  [[nodiscard]] virtual std::optional<permit_row> held_by(const gate_row& g, const std::string& ticket) = 0;
  [[nodiscard]] virtual std::vector<permit_holder> holders(const gate_row& g) = 0;
  [[nodiscard]] virtual bool has_holder(const gate_row& g) = 0;

  /// Visits the resting rows behind `after`, by `rests_until` and key, while `visit` returns true. It must change no
  /// row.
  virtual void each_rest(const gate_row& g, const permit_row& after,
                         const std::function<bool(const permit_row&)>& visit) = 0;
  virtual void resize_rest(const gate_row& g, const permit_row& rest, std::int64_t count) = 0;
  /// When the last rest ends, or 0.
  [[nodiscard]] virtual unix_ms last_rest(const gate_row& g) = 0;
};

/// Parked messages, and what the store knows of their jobs.
class parked_table {
 public:
  virtual ~parked_table() = default;
  /// Stores the message, creates its queue, and completes `p`. `add` or `make_ready` follows. Returns false if the
  /// store knows that the queue has this message already.
  [[nodiscard]] virtual bool store_message(const message& m, parked_row& p) = 0;
  virtual void add(const parked_row& p) = 0;
  virtual void set_due(const parked_row& p, unix_ms due) = 0;
  /// Keeps the message.
  virtual void drop(const parked_row& p) = 0;
  /// Puts a message without a row at the end of its queue.
  virtual void make_ready(const parked_row& p, unix_ms now) = 0;
  /// The last call of a transaction.
  virtual void flush() = 0;

  /// In the order of parking.
  [[nodiscard]] virtual std::vector<parked_row> of_job(const std::string& job) = 0;
  /// Those without a ticket that are not due.
  [[nodiscard]] virtual std::vector<parked_row> without_ticket(const std::string& gate, unix_ms now) = 0;
  /// Those that have a permit and wait for the end of its rest, by their due times.
  [[nodiscard]] virtual std::vector<parked_row> planned(const gate_row& g, unix_ms now) = 0;
  /// These two look at the messages that wait for a permit.
  [[nodiscard]] virtual std::optional<parked_row> oldest_ahead(const gate_row& g) = 0;
  [[nodiscard]] virtual std::optional<parked_row> oldest_with(const gate_row& g, job_priority priority) = 0;

  [[nodiscard]] virtual message message_of(const parked_row& p) = 0;
  [[nodiscard]] virtual std::string queue_of(const parked_row& p) = 0;
  /// Whether a purge that works in steps has still to remove it.
  [[nodiscard]] virtual bool is_being_purged(const parked_row& p) = 0;
  /// At `since` or later.
  [[nodiscard]] virtual bool was_cancelled(const std::string& job, unix_ms since) = 0;
  virtual void extend_claim(const claim& key, unix_ms until) = 0;
};

struct staged_row {
  std::int64_t key = 0;  ///< the store's own
  std::optional<claim> claimed;
};

/// Messages of children that wait for their `group_opening`.
class staged_table {
 public:
  virtual ~staged_table() = default;
  /// Does nothing if the group has this number.
  virtual void add(const staged_message& one, unix_ms expires) = 0;
  /// By their numbers.
  [[nodiscard]] virtual std::vector<staged_row> of_group(const std::string& group) = 0;
  [[nodiscard]] virtual bool is_claimed(const std::string& key, unix_ms now) = 0;
  /// Publishes the message, with its claim and its `restarted_chunk`. `drop` follows.
  virtual void publish(const group_opening& opening, const staged_row& row, unix_ms now) = 0;
  virtual void drop(const std::string& group, const staged_row& row) = 0;
};

struct gate_tables {
  gate_table& gates;
  permit_table& permits;
  parked_table& parked;
  staged_table& staged;
};

}  // namespace leveret::core
