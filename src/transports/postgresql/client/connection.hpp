/// One connection to a server. Its calls block, but never for long without asking the caller whether to go on. One
/// thread. Each statement is its own transaction. Without a name, it works through any pooler.
#pragma once

#include <chrono>
#include <functional>
#include <optional>
#include <stdexcept>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "transports/postgresql/client/url.hpp"
#include "transports/postgresql/client/values.hpp"

namespace leveret::core::postgresql {

/// The connection could not be made, or is of no more use. A statement that it was running may have been committed.
class connection_lost : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

/// A statement goes on without its caller: see `connection::allow_leaving`.
class statement_left : public std::runtime_error {
 public:
  statement_left() : std::runtime_error("the statement still runs") {}
};

/// The server refused a statement, which changed nothing.
class sql_error : public std::runtime_error {
 public:
  sql_error(std::string state, const std::string& text) : std::runtime_error(text), state_(std::move(state)) {}

  /// The SQLSTATE.
  [[nodiscard]] const std::string& state() const noexcept { return state_; }
  /// Another transaction was in the way, so a later attempt may work.
  [[nodiscard]] bool is_busy() const { return state_ == "55P03" || state_ == "57014" || state_.rfind("40", 0) == 0; }
  [[nodiscard]] bool is_denied() const { return state_ == "42501" || state_ == "25006"; }
  /// The schema, or a function, type or table in it, does not exist.
  [[nodiscard]] bool is_missing() const {
    return state_ == "3F000" || state_ == "42883" || state_ == "42704" || state_ == "42P01";
  }
  /// The name of a prepared statement is unknown or taken, its columns have changed, or its types were dropped.
  [[nodiscard]] bool may_be_of_preparing() const {
    return state_ == "26000" || state_ == "42P05" || state_ == "0A000" || state_ == "XX000";
  }

 private:
  std::string state_;
};

/// What became of one of several statements.
struct sql_outcome {
  std::optional<rows> found;
  std::optional<sql_error> refused;
  bool is_skipped = false;  ///< it did not run, because an earlier one was refused

  /// Throws `refused`.
  [[nodiscard]] const std::optional<rows>& get() const {
    if (refused) throw sql_error(*refused);
    return found;
  }
};

/// A thread that has not run for so long was frozen, as on AWS Lambda. Its connection may be gone without a sign, so
/// the server gets little time to answer.
inline constexpr std::chrono::milliseconds kFrozenAfter{4000};
inline constexpr std::chrono::milliseconds kSilenceAfterFreeze{1000};

struct patience {
  std::chrono::milliseconds connect{10'000};  ///< for each host, unless the URL has connect_timeout
  std::chrono::milliseconds silence{15'000};  ///< how long the server may send nothing during a statement
  /// Called every few milliseconds during a wait. If it returns false, the call throws connection_lost.
  std::function<bool()> go_on = [] { return true; };
};

class connection {
 public:
  /// Throws connection_lost, or broker_unavailable without libpq.
  connection(const address& to, patience wait);
  ~connection();
  connection(const connection&) = delete;
  connection& operator=(const connection&) = delete;

  /// Runs one statement. Throws sql_error or connection_lost, like the next two. With a `name`, which needs libpq 14,
  /// the first call also prepares the statement, in the same round trip.
  rows query(const std::string& sql, const std::vector<argument>& arguments, const std::string& name = {});
  /// The same with text in place of binary values.
  rows query_text(const std::string& sql, const std::vector<std::string>& arguments);
  /// Runs several statements in one transaction, and returns the text of the last one's rows.
  rows script(const std::string& sql);

  struct piped {
    std::string sql;
    std::vector<std::string_view> values = {};  ///< binary
    std::string name = {};                      ///< as for `query`
  };
  /// Runs statements in one round trip. An error skips the rest. Needs libpq 14. Throws connection_lost.
  std::vector<sql_outcome> pipeline(const std::vector<piped>& all);

  /// Lets the next `query` throw statement_left if the server is silent for half a second. The next use of the
  /// connection must then be `resume`, which ends as that `query` would have.
  void allow_leaving() noexcept { may_leave_ = true; }
  [[nodiscard]] bool was_left() const noexcept { return rest_ != nullptr; }
  rows resume() { return std::exchange(rest_, nullptr)(); }

  /// Gives the next `query` this time and `patience::silence` from its start, even if the server sends nothing.
  void allow_longer(std::chrono::milliseconds time) noexcept { longer_ = time; }
  /// Changes `patience::silence`, and returns what it was.
  std::chrono::milliseconds allow_silence(std::chrono::milliseconds most) {
    return std::exchange(patience_.silence, most);
  }
  /// Reads what has arrived. Returns the text of each notification since the last call. Throws connection_lost.
  [[nodiscard]] std::vector<std::string> take_notifications(bool is_readable);
  [[nodiscard]] int socket() const { return socket_; }
  /// The server's process. A pooler makes one up.
  [[nodiscard]] int backend_pid() const { return pq().backend_pid(conn_); }
  [[nodiscard]] int server_version() const { return pq().server_version(conn_); }

 private:
  int send(const std::string& sql, const std::vector<std::string_view>& values, int format,
           const std::string& name = {});
  /// Returns for each statement the name under which it is being prepared, or an empty one.
  std::vector<std::string> send_pipeline(const std::vector<piped>& all);
  std::vector<sql_outcome> read_pipeline(const std::vector<std::string>& new_names);
  rows answer(int was_sent);
  void flush(bool may_leave = false);
  sql_outcome read_outcome();
  void await(short events, bool may_leave = false);
  [[noreturn]] void lose() const;

  patience patience_;
  pg_conn* conn_ = nullptr;
  int socket_ = -1;
  std::unordered_set<std::string> prepared_;
  std::function<rows()> rest_;  // reads the answer to a `query`
  std::chrono::milliseconds longer_{0};
  std::chrono::steady_clock::time_point patient_until_;  // until then, silence does not end the current statement
  bool may_leave_ = false;
  bool is_read_only_ = false;  // by a setting of the role
};

}  // namespace leveret::core::postgresql
