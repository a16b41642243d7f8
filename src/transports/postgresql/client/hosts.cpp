#include "transports/postgresql/client/hosts.hpp"

#include <netdb.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <atomic>
#include <charconv>
#include <clocale>
#include <condition_variable>
#include <cstdint>
#include <cstdlib>
#include <initializer_list>
#include <mutex>
#include <optional>
#include <random>
#include <sstream>
#include <thread>
#include <utility>
#include <vector>

#include "base/surroundings.hpp"
#include "transports/postgresql/client/values.hpp"

namespace leveret::core::postgresql {
namespace {

/// If a host has not answered by then, the next one is tried at the same time.
constexpr std::chrono::milliseconds kNextHost{500};
constexpr std::chrono::milliseconds kSilentAddress{1000};
constexpr std::chrono::milliseconds kSameHostAgain{1000};
constexpr const char* kAccess =
    "SELECT CASE WHEN current_setting('transaction_read_only') = 'off' THEN 'writes' "
    "WHEN NOT pg_is_in_recovery() AND (SELECT source FROM pg_settings WHERE name = 'default_transaction_read_only') "
    "IN ('user', 'database user', 'client') THEN 'reads' ELSE 'none' END";

/// The value in the URL, or else that of the environment variable, or else an empty one.
std::string setting_of(const address& to, std::string_view keyword, const char* variable) {
  for (auto each = to.settings.rbegin(); each != to.settings.rend(); ++each) {
    if (each->first == keyword && !each->second.empty()) return each->second;
  }
  const char* value = keyword == "password" ? kept_variable(variable) : nullptr;  // a program may renew it
  if (value == nullptr) value = to.read_in.variable(variable);
  return value == nullptr ? "" : value;
}

bool has_service(const address& to) { return !setting_of(to, "service", "PGSERVICE").empty(); }

/// A setting of a login that libpq reads from the environment.
struct login_variable {
  const char* keyword;
  const char* variable;
  const char* unset = "";  // a value that works like none, if there is one
};
constexpr login_variable kLoginVariables[] = {
    {"host", "PGHOST"},
    {"hostaddr", "PGHOSTADDR"},
    {"port", "PGPORT", "5432"},
    {"dbname", "PGDATABASE"},
    {"user", "PGUSER"},
    {"password", "PGPASSWORD"},
    {"options", "PGOPTIONS", " "},
    {"sslmode", "PGSSLMODE"},
    {"channel_binding", "PGCHANNELBINDING"},
};
constexpr login_variable kLoginFiles[] = {
    {"passfile", "PGPASSFILE"}, {"sslrootcert", "PGSSLROOTCERT"}, {"sslcert", "PGSSLCERT"},
    {"sslkey", "PGSSLKEY"},     {"sslcrl", "PGSSLCRL"},           {"sslcrldir", "PGSSLCRLDIR"},
};

/// Adds what libpq would find differently after a handler has changed the environment or the directory.
void add_kept_settings(const address& to, std::vector<std::pair<std::string, std::string>>& settings) {
  const bool reads_variables = !has_service(to);                             // a service's file comes before them
  settings.emplace_back("service", setting_of(to, "service", "PGSERVICE"));  // libpq skips empty values
  for (const auto& [keyword, variable, unset] : kLoginVariables) {
    if (!reads_variables) break;
    const std::string value = setting_of(to, keyword, variable);
    settings.emplace_back(keyword, value.empty() && std::getenv(variable) != nullptr ? unset : value);
  }
  for (const login_variable& file : kLoginFiles) {
    const std::string value = setting_of(to, file.keyword, reads_variables ? file.variable : "");
    const bool is_path = value != "system" && value.find(':') == std::string::npos;  // a key may be ENGINE:NAME
    settings.emplace_back(file.keyword, is_path ? to.read_in.path(value) : value);
  }
}

std::vector<std::string> split_at_commas(const std::string& list) {
  std::vector<std::string> parts(1);
  for (const char c : list) c == ',' ? (void)parts.emplace_back() : parts.back().push_back(c);
  return parts;
}

/// An address for each host. Lists that do not fit together are left to libpq, which explains that.
std::vector<address> each_host(const address& to) {
  const bool reads_variables = !has_service(to);
  const std::pair<const char*, const char*> names[] = {
      {"host", "PGHOST"}, {"hostaddr", "PGHOSTADDR"}, {"port", "PGPORT"}};
  std::vector<address> hosts{to};
  for (const auto& [keyword, variable] : names) {
    std::vector<std::string> parts = split_at_commas(setting_of(to, keyword, reads_variables ? variable : ""));
    if (parts.size() == 1) continue;
    const bool is_port = keyword == names[2].first;
    if (hosts.size() == 1 && !is_port) hosts.resize(parts.size(), to);
    if (is_port) std::replace(parts.begin(), parts.end(), std::string(), std::string("5432"));
    if (hosts.size() != parts.size() || std::count(parts.begin(), parts.end(), "") > 0) return {to};
    for (std::size_t i = 0; i < parts.size(); ++i) hosts[i].settings.emplace_back(keyword, parts[i]);
  }
  return hosts;
}

/// The cause by the SQLSTATE in a verbose error, if it has one that logins are known to get.
std::optional<login_cause> cause_by_state(const std::string& error, bool used_password) {
  const auto has = [&error](std::initializer_list<const char*> parts) {
    return std::any_of(parts.begin(), parts.end(), [&](const char* p) { return error.find(p) != std::string::npos; });
  };
  if (has({"28P01: "}) || (used_password && has({"28000: ", "authentication failed"}))) return login_cause::password;
  if (has({"57P0", "25006: ", "53300: "})) return login_cause::transient;
  if (!has({"08P01: ", "XX000: "})) return std::nullopt;
  // A pooler has one code for all causes. Its words are never translated.
  if (has({"password", "authentication failed"})) return login_cause::password;
  const bool lacks_server = has({"the database system is", "terminating connection", "server_login_retry",
                                 "cannot connect to server", "(server down)"});
  return lacks_server && !has({"does not exist", "pg_hba"}) ? login_cause::transient : login_cause::permanent;
}

/// libpq puts two spaces behind the severity of a server's error.
bool has_server_error(const pg_conn* conn) {
  return std::string_view(pq().error_message(conn)).find(":  ") != std::string_view::npos;
}

/// Whether libpq may have another address to try.
bool has_several_addresses(const address& to) {
  const std::string given = setting_of(to, "hostaddr", "PGHOSTADDR");
  const std::string host = given.empty() ? setting_of(to, "host", "PGHOST") : given;
  if (has_service(to) || host.find(',') != std::string::npos) return true;
  addrinfo wanted{};
  wanted.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  if (host.empty() || host.front() == '/' || ::getaddrinfo(host.c_str(), nullptr, &wanted, &found) != 0) return false;
  const bool has_several = found->ai_next != nullptr;
  ::freeaddrinfo(found);
  return has_several;
}

enum class login_stage { silence, tls, other };

/// Goes on with a login until it has worked or failed, and returns where it was then.
login_stage follow_login(pg_conn* conn, const address& to, std::chrono::milliseconds timeout) {
  login_stage stage = login_stage::other;
  bool has_answered = false;
  for (int next = kPollingWriting; next == kPollingReading || next == kPollingWriting; next = pq().connect_poll(conn)) {
    pollfd watched{pq().socket(conn), static_cast<short>(next == kPollingReading ? POLLIN : POLLOUT), 0};
    const auto is_silent_for = [&watched](std::chrono::milliseconds time) {
      return ::poll(&watched, 1, static_cast<int>(time.count())) <= 0;
    };
    const std::chrono::milliseconds first = has_answered ? timeout : kSilentAddress;
    if (is_silent_for(first) && has_several_addresses(to)) {
      // Only a blocking login goes on to the next address after a timeout, which it rounds down.
      const auto timed_out = std::chrono::steady_clock::now() + timeout - std::chrono::seconds(1);
      pq().reset(conn);
      return has_server_error(conn) || std::chrono::steady_clock::now() < timed_out ? login_stage::other
                                                                                    : login_stage::silence;
    }
    if (is_silent_for(timeout - first)) return login_stage::silence;
    char byte = 0;  // a server that only hangs up has said nothing about TLS
    has_answered = has_answered || next == kPollingReading;
    const bool is_about_tls = pq().status(conn) == kConnectionSslStartup && ::recv(watched.fd, &byte, 1, MSG_PEEK) > 0;
    stage = is_about_tls ? login_stage::tls : login_stage::other;
  }
  return stage;
}

/// Step by step, because a login in one call shows neither codes nor stages, and prints the server's warnings.
login log_in(const address& to, std::chrono::milliseconds timeout, const char* session_attributes) {
  if (setting_of(to, "connect_timeout", "") == "0") timeout = std::chrono::milliseconds(INT32_MAX);
  const auto seconds = std::clamp<std::int64_t>(
      std::chrono::ceil<std::chrono::seconds>(connect_timeout_of(to, timeout)).count(), 2, INT32_MAX / 1000);
  std::vector<std::pair<std::string, std::string>> settings{{"connect_timeout", std::to_string(seconds)},
                                                            {"fallback_application_name", "leveret"},
                                                            {"target_session_attrs", session_attributes},
                                                            {"keepalives_idle", "10"},
                                                            {"keepalives_interval", "5"},
                                                            {"keepalives_count", "3"}};
  // It takes 100 ms to find that there is no Kerberos, and is not safe after a fork.
  if (setting_of(to, "gssencmode", "PGGSSENCMODE").empty() && !has_service(to)) {
    settings.emplace_back("gssencmode", "disable");
  }
  settings.insert(settings.end(), to.settings.begin(), to.settings.end());
  add_kept_settings(to, settings);
  settings.emplace_back("client_encoding", "UTF8");
  std::vector<const char*> keywords(settings.size() + 1);
  std::vector<const char*> values(settings.size() + 1);
  for (std::size_t i = 0; i < settings.size(); ++i) {
    keywords[i] = settings[i].first.c_str();
    values[i] = settings[i].second.c_str();
  }
  login made{{pq().connect(keywords.data(), values.data(), 0), pq().finish}, {}, false};
  pg_conn* const conn = made.conn.get();
  const auto failed = [conn](login_cause cause) {
    return login{
        {nullptr, nullptr}, pq().status(conn) == kConnectionBad ? last_error(conn) : "timeout expired", false, cause};
  };
  if (pq().status(conn) == kConnectionBad) {
    if (conn == nullptr || pq().ping(keywords.data(), values.data(), 0) == kPingNoAttempt)
      return failed(login_cause::permanent);
    return failed(*pq().host(conn) == '/' ? login_cause::transient : login_cause::unreachable);  // a socket's file
  }
  pq().set_notice_processor(conn, [](void*, const char*) {}, nullptr);
  const int usual = pq().set_error_verbosity(conn, kVerboseErrors);
  const login_stage stage = follow_login(conn, to, std::chrono::seconds(seconds));
  pq().set_error_verbosity(conn, usual);
  if (pq().status(conn) == kConnectionOk) return made;
  if (stage == login_stage::silence) return failed(login_cause::unreachable);
  if (pq().needs_password(conn) != 0) return failed(login_cause::password);
  const bool is_permanent = stage == login_stage::tls || has_server_error(conn);
  return failed(cause_by_state(last_error(conn), pq().used_password(conn) != 0)
                    .value_or(is_permanent ? login_cause::permanent : login_cause::transient));
}

/// Asks kAccess, and gives up the login unless the server is a primary.
login checked(login made, std::chrono::milliseconds timeout) {
  const auto failed = [](std::string why) { return login{{nullptr, nullptr}, std::move(why), false}; };
  pg_conn* const conn = made.conn.get();
  if (pq().send_query(conn, kAccess) == 0) return failed(last_error(conn));
  std::string access;
  while (true) {
    while (pq().is_busy(conn) != 0) {
      pollfd watched{pq().socket(conn), POLLIN, 0};
      if (::poll(&watched, 1, static_cast<int>(std::min<std::int64_t>(timeout.count(), INT32_MAX))) <= 0) {
        return failed("it did not answer for " + std::to_string(timeout.count() / 1000) + " s");
      }
      if (pq().consume_input(conn) == 0) return failed(last_error(conn));
    }
    pg_result* const result = pq().get_result(conn);
    if (result == nullptr) break;
    if (const rows answer(result); answer.size() == 1) access = answer.first().text(0);
  }
  if (access.empty()) return failed(last_error(conn));
  if (access == "none") return failed("the server is read-only");
  made.is_read_only = access == "reads";
  return made;
}

/// libpq believes what a host says of itself at the login, and a pooler goes on saying what its server once was. So
/// where that answer decides, the host is asked by a query.
login try_host(const address& host, std::chrono::milliseconds timeout, bool is_only_host) {
  ::uselocale(::newlocale(LC_ALL_MASK, "C", nullptr));  // libpq's own errors in English; this locale needs no memory
  login made = log_in(host, timeout, "read-write");
  if (!setting_of(host, "target_session_attrs", "").empty()) return made;
  if (made.conn ? is_only_host : made.why_not.find("read-only") == std::string::npos) return made;
  if (!made.conn) made = log_in(host, timeout, "any");
  return made.conn ? checked(std::move(made), timeout) : std::move(made);
}

/// Hosts that are tried at the same time, each by a thread. Those that lose end by themselves.
struct host_race {
  std::mutex mutex;
  std::condition_variable changed;
  std::vector<std::string> failures;  // for each host; empty until it has failed
  std::size_t failed = 0;
  login_cause cause = login_cause::permanent;
  bool is_over = false;
  login won;
  std::size_t winner = 0;

  void run(std::size_t index, const address& host, std::chrono::milliseconds timeout) {
    while (true) {
      login made = try_host(host, timeout, false);
      std::unique_lock lock(mutex);
      if (is_over) return;
      changed.notify_all();
      if (made.conn) {
        won = std::move(made);
        winner = index;
        is_over = true;
        return;
      }
      if (std::exchange(failures[index], made.why_not).empty()) ++failed;
      cause = std::max(cause, made.cause);
      is_over = failed == failures.size();
      // It may become the primary while another host is silent.
      if (!is_transient(made.cause) || changed.wait_for(lock, kSameHostAgain, [this] { return is_over; })) return;
    }
  }
};

std::size_t hash_of(const address& host) {
  return std::hash<std::string>{}(setting_of(host, "host", "") + ' ' + setting_of(host, "hostaddr", "") + ' ' +
                                  setting_of(host, "port", ""));
}

}  // namespace

login connect_to_primary(const address& to, std::chrono::milliseconds timeout) {
  std::vector<address> hosts = each_host(to);
  if (hosts.size() == 1) return try_host(to, timeout, true);
  static std::atomic<std::size_t> last_winner{0};
  if (setting_of(to, "load_balance_hosts", "PGLOADBALANCEHOSTS") == "random") {
    std::shuffle(hosts.begin(), hosts.end(), std::random_device());
  } else {
    std::stable_partition(hosts.begin(), hosts.end(),
                          [last = last_winner.load()](const address& host) { return hash_of(host) == last; });
  }
  const auto race = std::make_shared<host_race>();
  race->failures.resize(hosts.size());
  std::unique_lock lock(race->mutex);
  for (std::size_t i = 0; i < hosts.size() && !race->is_over; ++i) {
    std::thread([race, i, host = hosts[i], timeout] { race->run(i, host, timeout); }).detach();
    race->changed.wait_for(lock, kNextHost, [&] { return race->is_over || !race->failures[i].empty(); });
  }
  race->changed.wait(lock, [&] { return race->is_over; });
  if (race->won.conn) {
    last_winner = hash_of(hosts[race->winner]);
    return std::move(race->won);
  }
  login none;
  none.cause = race->cause;
  for (const std::string& why : race->failures) none.why_not.append(none.why_not.empty() ? "" : "; ").append(why);
  return none;
}

std::chrono::milliseconds connect_timeout_of(const address& to, std::chrono::milliseconds usual) {
  const std::string given = setting_of(to, "connect_timeout", "PGCONNECT_TIMEOUT");
  int seconds = 0;
  std::from_chars(given.data(), given.data() + given.size(), seconds);
  return seconds > 0 ? std::chrono::seconds(seconds) : usual;
}

login_cause cause_of(const connection_lost& e) {
  const auto* const of_login = dynamic_cast<const login_failed*>(&e);
  return of_login != nullptr ? of_login->cause : cause_by_state(e.what(), false).value_or(login_cause::transient);
}

bool has_fixed_password(const address& to) { return !setting_of(to, "password", "PGPASSWORD").empty(); }

std::string last_error(const pg_conn* conn) {
  std::string text;
  std::istringstream lines(pq().error_message(conn));
  for (std::string line; std::getline(lines, line);) {
    if (line.rfind("LOCATION:", 0) == 0) continue;  // in the server's source
    for (const char c : line + ' ') {
      const bool is_space = c == '\t' || c == ' ';
      if (!is_space || (!text.empty() && text.back() != ' ')) text += is_space ? ' ' : c;
    }
  }
  while (!text.empty() && (text.back() == ' ' || text.back() == '.')) text.pop_back();
  return text.empty() ? "the connection was closed" : text;
}

}  // namespace leveret::core::postgresql
