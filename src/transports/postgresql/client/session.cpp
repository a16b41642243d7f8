#include "transports/postgresql/client/session.hpp"

#include <chrono>
#include <functional>
#include <utility>

#include "message/ids.hpp"
#include "transports/postgresql/client/lost_clients.hpp"
#include "transports/postgresql/client/schema.hpp"
#include "transports/time_for_large.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr int kOldestServer = 140000;
constexpr std::chrono::milliseconds kHurriedSilence{1000};
/// Each call of a missing function is an error in the server's log.
constexpr unix_ms kAskAgainForFunction = 10'000;
constexpr const char* kHasFunction =
    "SELECT FROM pg_proc WHERE pronamespace = to_regnamespace(quote_ident($1)) AND proname = $2";
/// Finds the lock of `setup_script` in a transaction that its client must end: `set_up` has only one message.
constexpr const char* kOpenSetup =
    "SELECT FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND granted "
    "AND classid = hashtext('leveret')::oid AND objid = hashtext($1)::oid AND datname = current_database() "
    "AND (state = 'idle in transaction' OR xact_start < query_start)";
constexpr const char* kProcess = "pid || ' ' || date_part('epoch', backend_start)";

std::string news_channel(const address& at) { return at.schema.substr(0, 58) + " news"; }

unix_ms steady_ms() { return std::chrono::steady_clock::now().time_since_epoch() / std::chrono::milliseconds(1); }

}  // namespace

session::session(const address& to, std::int64_t id, patience wait, bool is_hurried)
    : to_(to), connection_(to, std::move(wait)), id_(id) {
  if (connection_.server_version() < kOldestServer) {
    throw unsupported("cannot use " + to.shown + ": the server is PostgreSQL " +
                      std::to_string(connection_.server_version() / 10000) + "; Leveret needs 14 or newer");
  }
  const std::chrono::milliseconds usual_silence = connection_.allow_silence(kHurriedSilence);
  if (!is_hurried) connection_.allow_silence(usual_silence);
  try {
    const rows about = connection_.script(
        std::string("SELECT pg_backend_pid(), current_setting('default_transaction_isolation'), (SELECT ") + kProcess +
        " FROM pg_stat_get_activity(pg_backend_pid()))");
    // A pooler passes on a client's own notifications, so only the process id shows that there is one.
    if (about.first().text(0) == std::to_string(connection_.backend_pid()))
      process_ = "(" + about.first().text(2) + ")";
    // A setting of the session would reach other clients of a pooler.
    if (is_direct()) mark_as_client(connection_, to.schema);
    if (!to.role.empty() && is_direct()) connection_.script("SET ROLE " + to.role);
    if (!to.role.empty() && !is_direct()) sets_role_ = "SET LOCAL ROLE " + to.role + "; ";
    sets_isolation_ = about.first().text(1) != "read committed";
    greet(usual_silence);
    prepares_ = is_direct() && pq().enter_pipeline != nullptr;
    connection_.allow_silence(usual_silence);
  } catch (const sql_error& e) {
    const failure why = explain(e, "use the queues", to_);
    throw_error(why.code, why.text);
  }
}

void session::greet(std::chrono::milliseconds usual_silence) {
  std::string not_created;
  for (bool is_first = true;; is_first = false) {
    try {
      const rows hello = call_once("v1_hello", {});
      database_ = hello.first().text(0);
      server_ = hello.first().number(1);
      clock_offset_ = hello.first().number(2) - steady_ms();
      return;
    } catch (const sql_error& e) {
      if (!e.is_missing()) throw;
      if (!is_first) {
        throw storage_failed("cannot create Leveret's tables in " + to_.shown + ": " + not_created);
      }
    }
    // That may be a migration of this very program, which now sends a job.
    if (connection_.query_text(kOpenSetup, {to_.schema}).size() > 0) {
      throw connection_lost("an open transaction is setting the schema up");
    }
    connection_.allow_silence(usual_silence);
    try {
      set_up();
    } catch (const sql_error& e) {
      not_created = e.what();  // it does not matter if another program has just created it
      if (e.is_denied()) {
        not_created += "; run leveret setup with the URL of a role that may create the schema \"" + to_.schema + "\"";
      }
    }
  }
}

void session::set_up() {
  connection_.script("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; " + sets_role_ +
                     setup_script(to_.schema, {}));
}

void session::expect_bytes(std::size_t bytes) {
  const std::chrono::milliseconds longer = time_for_large(bytes);
  if (longer.count() == 0) return;
  if (owner_ != 0) call_newer("v1_stay_alive", {owner_, longer.count()});
  connection_.allow_longer(longer);
}

std::string session::from_clause(const char* function, std::size_t arguments) const {
  std::string sql = " FROM \"" + to_.schema + "\"." + function + "(";
  for (std::size_t i = 1; i <= arguments; ++i) sql.append(i == 1 ? "$" : ", $").append(std::to_string(i));
  return sql += ')';
}

rows session::call_once(const char* function, const std::vector<argument>& arguments, const std::string& condition) {
  std::size_t bytes = 0;
  for (const argument& each : arguments) bytes += each.bytes().size();
  expect_bytes(bytes);
  const std::string from = from_clause(function, arguments.size());
  const std::string sql = condition.empty() ? "SELECT *" + from : "SELECT" + from + " WHERE " + condition;
  try {
    return transact(sql, arguments, condition.empty() ? name_of(function, sql) : std::string());
  } catch (const sql_error& e) {
    if (!stops_preparing(e)) throw;
  }
  return transact(sql, arguments, {});
}

// If a pooler mixes sessions after all, a name of another client stands for the same statement.
std::string session::name_of(const char* function, const std::string& sql) const {
  return prepares_ ? function + ('(' + std::to_string(std::hash<std::string>{}(sql)) + ')') : std::string();
}

rows session::transact(const std::string& sql, const std::vector<argument>& arguments, const std::string& name) {
  if (!wraps_calls()) return connection_.query(sql, arguments, name);
  try {
    // The functions need a new snapshot for each query.
    connection_.script("BEGIN ISOLATION LEVEL READ COMMITTED; " + sets_role_ +
                       "SET LOCAL idle_in_transaction_session_timeout = '10s'");
    rows found = connection_.query(sql, arguments, name);
    connection_.script("COMMIT");
    return found;
  } catch (const sql_error&) {
    connection_.script("ROLLBACK");
    throw;
  }
}

rows session::call(const char* function, const std::vector<argument>& arguments) {
  try {
    return call_once(function, arguments);
  } catch (const sql_error& e) {
    if (e.is_missing()) throw connection_lost(e.what());  // the next session creates the schema again
    throw;
  }
}

std::optional<rows> session::call_newer(const char* function, const std::vector<argument>& arguments,
                                        const std::string& condition) {
  unix_ms& ask_at = lacking_[function];
  if (steady_ms() < ask_at) return std::nullopt;
  if (ask_at != 0 && !may_set_up_ && connection_.query_text(kHasFunction, {to_.schema, function}).size() == 0) {
    ask_at = steady_ms() + kAskAgainForFunction;
    return std::nullopt;
  }
  ask_at = 0;
  for (bool is_first = true;; is_first = false) {
    try {
      return call_once(function, arguments, condition);
    } catch (const sql_error& e) {
      if (!e.is_missing() && !e.is_denied()) throw;
      if (!is_first || e.is_denied()) break;
    }
    try {
      set_up();
    } catch (const sql_error& e) {
      may_set_up_ = !e.is_denied();
      break;
    }
  }
  ask_at = steady_ms() + kAskAgainForFunction;
  return std::nullopt;
}

bool session::has_queue(const std::string& name) {
  if (has_found_queue(name)) return true;
  if (!is_word(name) || !call("v1_has_queue", {word{name}}).first().flag(0)) return false;
  queues_.insert(name);
  return true;
}

maybe_failure session::lacks_keys(const std::string& doing) {
  orders_keys_ = orders_keys_ || call_newer("v1_orders_keys", {});
  if (orders_keys_) return std::nullopt;
  return failure{errc::unsupported,
                 "cannot " + doing + " on " + to_.shown +
                     ": an earlier release has set up the schema; run leveret setup as the schema's owner"};
}

void session::declare(const std::string& name) {
  if (!has_found_queue(name)) declare_again(name);
}

void session::declare_again(const std::string& name) {
  call("v1_declare", {database_, word{name}});
  queues_.insert(name);
}

void session::check_server() {
  if (is_direct() || call("v1_hello", {}).first().number(1) == server_) return;
  throw connection_lost("the server behind the pooler was restarted or replaced");
}

void session::listen() {
  if (listens_ || !is_direct()) return;
  connection_.script("LISTEN \"" + to_.schema + "\"; LISTEN \"" + news_channel(to_) + '"');
  listens_ = true;
}

// As wake_about of waking.sql, which senders may not call. Its commit needs a lock that another one keeps while it
// waits for a replica.
void session::notify(const char* text) {
  run_if_allowed(connection_, "SET LOCAL lock_timeout = 50; SELECT pg_notify('" + news_channel(to_) + "', '" + text +
                                  "') WHERE pg_notification_queue_usage() < 0.5");
}

// A process does not notice that its client has gone if it waits for a replica, or if only our side of the connection
// was reset. It would keep its locks and its place among the server's connections.
void session::end_process(const std::string& earlier) {
  run_if_allowed(
      connection_,
      std::string("SET LOCAL ROLE NONE; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE '(' || ") +
          kProcess + " || ')' = '" + earlier + "'");
}

unix_ms session::now() const { return steady_ms() + clock_offset_; }

std::int64_t random_id() { return static_cast<std::int64_t>(system_random()() >> 2 | 1); }

bool is_full(const std::string& why) {
  const auto says = [&why](const char* text) { return why.find(text) != std::string::npos; };
  return says("53300: ") || says("too many") || says("slots") || says("no more connections") ||
         says("did not answer for") || says("open transaction");
}

std::string cannot_connect(const address& to, const std::string& why) {
  const auto says = [&why](const char* text) { return why.find(text) != std::string::npos; };
  const char* const remedy =
      says("53300: ") || says("too many") || says("slots")
          ? "raise max_connections, or use a pooler: each process needs a connection"
      : says("28P01: ") || (says("28000: ") && !says("pg_hba")) || says("password") || says("role \"")
          ? "check the user and the password in the URL"
      : says("3D000: ") || (says("database \"") && says("exist"))
          ? "create the database, or correct its name in the URL"
      : says("open transaction") ? "commit it, or send with transaction="
      : says("pg_hba")           ? "allow this client in the server's pg_hba.conf"
      : says("file \"system\"")  ? "sslrootcert=system needs libpq 16: pip install 'psycopg[binary]', or name a file"
      : says("GSSAPI")           ? "get a Kerberos ticket, or change gssencmode or PGGSSENCMODE"
      : says("certificate") || says("SSL") ? "check sslmode and sslrootcert in the URL"
      : says("did not answer for")         ? "check the server's load, and that a pooler has free connections"
      : says("read-only")                  ? "name the primary server in the URL"
      : says("connection option") || says("value:")
          ? "correct the URL's parameters, which are those of libpq; pip install 'psycopg[binary]' has its newest ones"
          : "check that PostgreSQL runs there, and the host and port in the URL";
  return "cannot connect to " + to.shown + ": " + why + "; " + remedy;
}

failure explain(const sql_error& e, const std::string& doing, const address& at) {
  const std::string text = "cannot " + doing + " on " + at.shown + ": " + e.what();
  if (e.state() == "25006") {
    return {errc::refused, text + "; this role has default_transaction_read_only, so use another one"};
  }
  if (e.state() == "57014") {
    return {errc::broker_unavailable,
            text + "; raise the role's statement_timeout, or find what slows the server down with leveret doctor"};
  }
  if (e.is_denied()) {
    return {errc::refused,
            text + "; the schema's owner can give this role its rights: SELECT " + at.schema +
                ".allow('ROLE', 'reader') to look, 'sender' to send, or 'worker' to run, purge and replay jobs"};
  }
  if (e.is_busy()) {
    return {errc::broker_unavailable,
            text + "; an open transaction has sent a job with the same key, or has locked Leveret's tables: end it"};
  }
  const bool is_disk = e.state() == "53100" || e.state() == "58030";
  return {errc::storage, text + (is_disk ? "; look at the server's disk and its free space"
                                         : "; run leveret doctor, and look at the server's log")};
}

failure no_queue(const std::string& doing, const address& at) {
  return {errc::not_found, "cannot " + doing + ": there is no such queue in " + at.shown +
                               "; the first job that is sent to it makes it, and leveret queues lists those there are"};
}

}  // namespace leveret::core::postgresql
