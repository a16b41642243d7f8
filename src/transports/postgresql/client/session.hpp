/// A connection to Leveret's schema, which is created if it does not exist. One thread.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/wall_clock.hpp"
#include "transports/postgresql/client/connection.hpp"
#include "transports/transport.hpp"

namespace leveret::core::postgresql {

/// A call of a function of the schema.
struct statement {
  /// `durable`: the function makes its commit wait for the disk.
  enum class effect : std::uint8_t { reads, writes, durable };

  const char* function;
  std::vector<argument> arguments;
  effect does = effect::reads;
  bool is_newer = false;                ///< see `session::call_newer`
  std::chrono::milliseconds longer{0};  ///< the server may be silent for so much longer than usual

  [[nodiscard]] std::size_t bytes() const;
};

class session {
 public:
  /// Throws connection_lost or `error`. `is_hurried`: waits only briefly for a place in a pool.
  session(const address& to, std::int64_t id, patience wait, bool is_hurried);

  /// Calls a function of the schema, in a transaction of its own. Throws sql_error or connection_lost, like all others.
  rows call(const char* function, const std::vector<argument>& arguments);
  /// As `call`, for a function that a schema of an earlier release lacks. Sets the schema up if the role may. Nullopt
  /// if the function is still missing, or the role has no right to it. With a `condition` in SQL, it returns the rows
  /// that meet it, without columns.
  std::optional<rows> call_newer(const char* function, const std::vector<argument>& arguments,
                                 const std::string& condition = {});
  /// Runs statements in order, each in a transaction of its own. They share a round trip, and the wait for the disk.
  /// Those behind a refused one are skipped, so that waits for locks do not add up.
  /// `are_repeated`: a lost connection may have committed some without that wait. Throws only connection_lost.
  std::vector<sql_outcome> call_all(const std::vector<statement>& all, bool are_repeated = false);
  /// Call this before a statement whose answer has so many bytes. The server is silent while it works on them, so a
  /// large statement gets more time. Nothing else can use the connection meanwhile, so it first extends the heartbeat
  /// and the roles of the owner that `keep_alive` has named, by the same time.
  void expect_bytes(std::size_t bytes);
  void keep_alive(std::int64_t owner) noexcept { owner_ = owner; }
  [[nodiscard]] bool keeps_alive() const noexcept { return owner_ != 0; }
  /// Asks the server only until it has found the queue, because queues are never removed.
  [[nodiscard]] bool has_queue(const std::string& name);
  [[nodiscard]] bool has_found_queue(const std::string& name) const { return queues_.count(name) != 0; }
  void declare(const std::string& name);
  /// Asks the server in any case, and so notices a schema that was created again.
  void declare_again(const std::string& name);
  /// Whether the schema counts the costs of parked messages. Asks the server only until it does.
  [[nodiscard]] bool counts_costs() { return counts_costs_ = counts_costs_ || call_newer("v1_counts_costs", {}); }
  /// The same for strict order, numbers of keys, and priorities at limits. Null if it has them.
  [[nodiscard]] maybe_failure lacks_keys(const std::string& doing);
  [[nodiscard]] bool has_found_keys() const noexcept { return orders_keys_; }
  /// Throws connection_lost if `server` is out of date. A pooler keeps the connection while its server changes.
  void check_server();
  /// Asks for notifications of new messages. None come through a pooler.
  void listen();
  [[nodiscard]] bool listens() const noexcept { return listens_; }
  /// Sends a notification to all that listen, if the server has room for it. `text` has no quotes.
  void notify(const char* text);
  /// Ends the server's process of an earlier session, if it still runs: see `process`.
  void end_process(const std::string& earlier);

  [[nodiscard]] connection& raw() noexcept { return connection_; }
  /// Unique in the database, and higher for each later session of a transport.
  [[nodiscard]] std::int64_t id() const noexcept { return id_; }
  /// Whether the connection has a server process to itself.
  [[nodiscard]] bool is_direct() const noexcept { return !process_.empty() || to_.keeps_session; }
  /// Whether a `call` takes several statements, to set its role or its isolation level.
  [[nodiscard]] bool wraps_calls() const noexcept { return sets_isolation_ || !sets_role_.empty(); }
  /// Identifies that process; empty behind a pooler.
  [[nodiscard]] const std::string& process() const noexcept { return process_; }
  /// `database_id()` and `server_id()` of basics.sql.
  [[nodiscard]] const std::string& database() const noexcept { return database_; }
  [[nodiscard]] std::int64_t server() const noexcept { return server_; }
  /// The server's time.
  [[nodiscard]] unix_ms now() const;

 private:
  [[nodiscard]] std::string from_clause(const char* function, std::size_t arguments) const;
  rows call_once(const char* function, const std::vector<argument>& arguments, const std::string& condition = {});
  rows transact(const std::string& sql, const std::vector<argument>& arguments, const std::string& name);
  /// The name under which `sql` is prepared, or an empty one.
  [[nodiscard]] std::string name_of(const char* function, const std::string& sql) const;
  /// Returns whether the statement should be repeated, now without a name.
  bool stops_preparing(const sql_error& e) { return e.may_be_of_preparing() && std::exchange(prepares_, false); }
  // session_pipeline.cpp
  sql_outcome call_alone(const statement& one);
  void pipe_rest(const std::vector<const statement*>& all, bool defers_flush, std::vector<sql_outcome>& outcomes);
  void set_up();
  void greet(std::chrono::milliseconds usual_silence);

  const address to_;
  connection connection_;
  const std::int64_t id_;
  std::int64_t owner_ = 0;
  std::string process_;
  std::string sets_role_;  // the SQL for each transaction, or empty
  bool sets_isolation_ = false;
  bool may_set_up_ = true;  // until the server has refused it
  bool prepares_ = false;
  bool listens_ = false;
  bool counts_costs_ = false;
  bool orders_keys_ = false;
  std::string database_;
  std::int64_t server_ = 0;
  unix_ms clock_offset_ = 0;
  std::unordered_set<std::string> queues_;
  std::map<std::string, unix_ms> lacking_;  // functions of `call_newer`, and until when the server is not asked again
};

/// A random number from 1 to 2^62.
[[nodiscard]] std::int64_t random_id();

/// Whether the reason of a connection_lost says that a server or a pooler is there, but has no place for us now.
[[nodiscard]] bool is_full(const std::string& why);

/// The error texts, with their remedies.
[[nodiscard]] std::string cannot_connect(const address& to, const std::string& why);
[[nodiscard]] failure explain(const sql_error& e, const std::string& doing, const address& at);
[[nodiscard]] failure no_queue(const std::string& doing, const address& at);

}  // namespace leveret::core::postgresql
