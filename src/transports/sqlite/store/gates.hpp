/// The gates of a `store`, in the tables of file/gate_schema.hpp. As there, each function is a step of a transaction,
/// and throws database_error.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "gates/rows.hpp"
#include "transports/sqlite/file/database.hpp"
#include "transports/transport.hpp"

namespace leveret::core::sqlite {

class store;
struct purge_state;

class gate_store {
 public:
  explicit gate_store(store& of) : s_(of) {}

  void close() noexcept { prepared_.clear(); }
  /// Call this at the end of every transaction, also of one that only reads.
  void end_transaction(bool rolled_back) noexcept;

  // Changes (gate_change.cpp).
  gate_answer change(const gate_changes& changes, unix_ms now);
  /// Puts the entries for a chunk of results whose address is a group.
  void note_ends(const result_chunk& chunk, unix_ms now);
  /// Lets out a job that was cancelled at `time`. Returns its reply address if it was parked.
  [[nodiscard]] std::optional<std::string> unpark(const std::string& job, unix_ms time, bool awaits_turn, unix_ms now);
  /// One limited step of a purge, which removes parked messages. Returns false at the end.
  [[nodiscard]] bool purge_step(purge_state& p, unix_ms now);
  /// Gives back the permits of messages that were removed.
  void return_permits(const std::vector<permits>& removed, unix_ms now);
  /// Takes these messages from their gates and from the delayed ones, gives back their permits, and deletes their
  /// bodies. Returns those that are not parked, which it leaves as they are.
  [[nodiscard]] std::set<std::int64_t> remove_parked(std::set<std::int64_t> msgs, unix_ms now);
  /// Removes gates of jobs.
  void erase(const std::vector<std::string>& names);

  // Reading and trimming (gates.cpp).
  [[nodiscard]] std::vector<gate_info> read(const gate_query& query, unix_ms now);
  [[nodiscard]] entry_page read(const entry_query& query);
  /// Parked messages behind the key `after`. Without a queue, those of all queues.
  [[nodiscard]] message_page browse(const browse_query& query, std::optional<std::int64_t> queue, std::int64_t after,
                                    unix_ms now, std::size_t bytes);
  [[nodiscard]] std::optional<parked_row> parked(std::int64_t msg);
  [[nodiscard]] std::vector<std::int64_t> parked_of_job(const std::string& job);
  [[nodiscard]] bool is_parked(std::int64_t msg, unix_ms now);
  /// The number of parked messages of the queues with keys from `first` to `last`.
  [[nodiscard]] std::map<std::int64_t, std::int64_t> count_parked(std::int64_t first, std::int64_t last, unix_ms now);
  [[nodiscard]] std::uint64_t staged_bytes(const std::string& group);
  /// Whether the running transaction has changed gates.
  [[nodiscard]] bool were_changed() const noexcept { return added_ > 0; }
  [[nodiscard]] bool has_expired_rows(unix_ms now);
  /// Removes expired rows: a limited number, but more than the running transaction has added. Returns true if there may
  /// be more.
  [[nodiscard]] bool trim(unix_ms now);

 private:
  // In gate_tables.hpp.
  class gate_rows;
  class permit_rows;
  class parked_rows;
  class staged_rows;
  struct gate_change;

  /// Whether the file has the tables.
  [[nodiscard]] bool exist();
  void create_tables();
  /// Prepares a statement at its first use, because the tables may not exist before.
  [[nodiscard]] statement& prepared(const char* text);
  [[nodiscard]] std::optional<gate_row> find(const std::string& name);
  [[nodiscard]] std::vector<permit_holder> holders_of(const gate_row& g, std::int64_t limit);
  [[nodiscard]] std::vector<gate_info> longest_waits(const std::string& prefix, unix_ms now);
  [[nodiscard]] std::string blocker_of(const gate_row& line, unix_ms now);
  [[nodiscard]] std::string queue_name(std::int64_t queue);
  /// Deletes the rows that `select` finds as key and size, until `budget` is used up.
  void drop_rows(const char* select, std::int64_t value, const char* drop, std::int64_t& budget);
  [[nodiscard]] static parked_row parked_of(const rows& r);
  /// The work of adding or removing a row, in the unit of `added_`.
  [[nodiscard]] static std::int64_t cost_of(std::size_t bytes);

  store& s_;
  std::unordered_map<const char*, statement> prepared_;
  bool exist_ = false;
  bool created_ = false;    // all tables and indexes
  bool looked_ = false;     // for the tables, in the running transaction
  std::int64_t added_ = 0;  // by the running transaction: rows, and pages of large ones
};

}  // namespace leveret::core::sqlite
