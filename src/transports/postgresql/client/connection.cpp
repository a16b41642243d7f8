#include "transports/postgresql/client/connection.hpp"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <thread>
#include <utility>

#include "base/signals_blocked.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr std::chrono::milliseconds kAskEvery{20};

/// A forked child closes its copies of the sockets. Otherwise the parent's session and its lock would outlive the
/// parent.
class open_sockets {
 public:
  static open_sockets& all() {
    static auto* const sockets = new open_sockets;  // never destroyed: threads may outlive the program's end
    return *sockets;
  }
  void note(int socket, bool is_open) {
    const std::lock_guard lock(mutex_);
    is_open ? (void)sockets_.insert(socket) : (void)sockets_.erase(socket);
  }

 private:
  open_sockets() {
    ::pthread_atfork([] { all().mutex_.lock(); }, [] { all().mutex_.unlock(); }, [] { all().leave_to_parent(); });
  }
  // The numbers stay in use, so that the copied connections cannot write into other files.
  void leave_to_parent() {
    if (const int nothing = sockets_.empty() ? -1 : ::open("/dev/null", O_RDWR | O_CLOEXEC); nothing >= 0) {
      for (const int socket : sockets_) ::dup3(nothing, socket, O_CLOEXEC);
      ::close(nothing);
    }
    sockets_.clear();
    mutex_.unlock();
  }

  std::mutex mutex_;
  std::set<int> sockets_;
};

/// libpq's last error on one line.
std::string last_error(const pg_conn* conn) {
  std::string text;
  for (const char* c = pq().error_message(conn); *c != '\0'; ++c) {
    const bool is_space = *c == '\n' || *c == '\t' || *c == ' ';
    if (!is_space || (!text.empty() && text.back() != ' ')) text += is_space ? ' ' : *c;
  }
  while (!text.empty() && (text.back() == ' ' || text.back() == '.')) text.pop_back();
  return text.empty() ? "the connection was closed" : text;
}

using owned_conn = std::unique_ptr<pg_conn, void (*)(pg_conn*)>;

owned_conn connect_now(const address& to, std::chrono::milliseconds timeout) {
  const auto seconds = std::chrono::ceil<std::chrono::seconds>(timeout).count();
  std::vector<std::pair<std::string, std::string>> settings{
      {"connect_timeout", std::to_string(std::clamp<std::int64_t>(seconds, 2, INT32_MAX))},
      {"fallback_application_name", "leveret"},
      {"target_session_attrs", "read-write"},
      {"gssencmode", "disable"},  // it takes 100 ms to find that there is no Kerberos, and is not safe after a fork
      {"keepalives_idle", "10"},
      {"keepalives_interval", "5"},
      {"keepalives_count", "3"}};
  settings.insert(settings.end(), to.settings.begin(), to.settings.end());
  settings.emplace_back("client_encoding", "UTF8");
  std::vector<const char*> keywords(settings.size() + 1);
  std::vector<const char*> values(settings.size() + 1);
  for (std::size_t i = 0; i < settings.size(); ++i) {
    keywords[i] = settings[i].first.c_str();
    values[i] = settings[i].second.c_str();
  }
  return {pq().connect(keywords.data(), values.data(), 0), pq().finish};
}

/// Removes the first of several hosts, with its port. Returns false if there is only one.
bool drop_first_host(address& to) {
  bool has_more = false;
  for (auto& [name, list] : to.settings) {
    const std::size_t comma = list.find(',');
    if (comma == std::string::npos || (name != "host" && name != "hostaddr" && name != "port")) continue;
    list.erase(0, comma + 1);
    has_more = true;
  }
  return has_more;
}

/// libpq gives up at a host that accepts the connection and then closes it, as a proxy in front of a dead server does.
owned_conn connect_to_any(address to, std::chrono::milliseconds timeout) {
  while (true) {
    owned_conn conn = connect_now(to, timeout);
    if (pq().status(conn.get()) == kConnectionOk) return conn;
    const std::string why = last_error(conn.get());
    const auto says = [&why](const char* text) { return why.find(text) != std::string::npos; };
    const bool was_closed = says("closed the connection") || says("reset by peer") || says("EOF detected");
    if (!was_closed || !drop_first_host(to)) return conn;
  }
}

/// Asks the server whether it takes writes. No answer in time counts as no.
bool takes_writes(pg_conn* conn, std::chrono::milliseconds timeout) {
  if (pq().send_query(conn, "SHOW transaction_read_only") == 0) return false;
  const int patience = static_cast<int>(std::min<std::int64_t>(timeout.count(), INT32_MAX));
  for (bool is_writable = false;;) {
    while (pq().is_busy(conn) != 0) {
      pollfd watched{pq().socket(conn), POLLIN, 0};
      if (::poll(&watched, 1, patience) <= 0 || pq().consume_input(conn) == 0) return false;
    }
    pg_result* const result = pq().get_result(conn);
    if (result == nullptr) return is_writable;
    const rows answer(result);
    is_writable = answer.size() == 1 && answer.first().view(0) == "off";
  }
}

/// libpq believes what a host says of itself at the login, and a pooler goes on saying what its server once was. So
/// where that answer decides, each host is asked by a query.
owned_conn connect_to_primary(address to, std::chrono::milliseconds timeout) {
  owned_conn chosen = connect_to_any(to, timeout);
  const auto is_rule = [](const auto& setting) { return setting.first == "target_session_attrs"; };
  if (std::any_of(to.settings.begin(), to.settings.end(), is_rule)) return chosen;
  if (pq().status(chosen.get()) == kConnectionOk) {
    if (address others = to; !drop_first_host(others) || takes_writes(chosen.get(), timeout)) return chosen;
  } else if (last_error(chosen.get()).find("read-only") == std::string::npos) {
    return chosen;
  }
  to.settings.emplace_back("target_session_attrs", "any");
  do {
    owned_conn conn = connect_to_any(to, timeout);
    if (pq().status(conn.get()) != kConnectionOk) break;
    if (takes_writes(conn.get(), timeout)) return conn;
  } while (drop_first_host(to));
  return chosen;
}

/// Whether the error says that this server or connection will not serve us any more.
bool ends_connection(std::string_view state) {
  constexpr std::string_view kReadOnly = "25006";  // a former primary
  return state.empty() || state.substr(0, 2) == "08" || state.substr(0, 3) == "57P" || state == kReadOnly;
}

}  // namespace

connection::connection(const address& to, patience wait) : patience_(std::move(wait)) {
  static_cast<void>(pq());
  // On a thread of its own, because nothing can interrupt libpq while it looks up a name or tries hosts. If this
  // function gives up, that thread closes the connection.
  std::packaged_task<owned_conn()> task([to, limit = patience_.connect] { return connect_to_primary(to, limit); });
  std::future<owned_conn> made = task.get_future();
  {
    const signals_blocked blocked;
    std::thread(std::move(task)).detach();
  }
  while (made.wait_for(kAskEvery) != std::future_status::ready) {
    if (!patience_.go_on()) throw connection_lost("it did not answer in time");
  }
  owned_conn conn = made.get();
  if (pq().status(conn.get()) != kConnectionOk || pq().set_nonblocking(conn.get(), 1) != 0) {
    throw connection_lost(last_error(conn.get()));
  }
  pq().set_notice_processor(conn.get(), [](void*, const char*) {}, nullptr);
  conn_ = conn.release();
  socket_ = pq().socket(conn_);
  open_sockets::all().note(socket_, true);
}

// NOLINTNEXTLINE(bugprone-exception-escape): the constructor has loaded the library
connection::~connection() {
  open_sockets::all().note(socket_, false);
  pq().finish(conn_);
}

// libpq closes the socket of a broken connection, and another file may get its number.
void connection::lose() const {
  open_sockets::all().note(socket_, false);
  throw connection_lost(last_error(conn_));
}

rows connection::query(const std::string& sql, const std::vector<argument>& arguments) {
  std::vector<std::string_view> values;
  values.reserve(arguments.size());
  for (const argument& each : arguments) values.push_back(each.bytes());
  return send(sql, values, 1);
}

rows connection::query_text(const std::string& sql, const std::vector<std::string>& arguments) {
  return send(sql, {arguments.begin(), arguments.end()}, 0);
}

rows connection::script(const std::string& sql) { return answer(pq().send_query(conn_, sql.c_str())); }

rows connection::send(const std::string& sql, const std::vector<std::string_view>& values, int format) {
  std::vector<const char*> starts;
  std::vector<int> lengths;
  for (const std::string_view value : values) {
    if (value.size() > INT32_MAX / 2) throw sql_error("54000", "a statement may have at most 1 GiB");
    starts.push_back(value.data());  // NOLINT(bugprone-suspicious-stringview-data-usage): texts are whole strings
    lengths.push_back(static_cast<int>(value.size()));
  }
  const std::vector<int> formats(values.size(), format);
  return answer(pq().send_query_params(conn_, sql.c_str(), static_cast<int>(values.size()), nullptr, starts.data(),
                                       lengths.data(), formats.data(), format));
}

// Reads to the end, because the commit comes after the rows and may still fail.
rows connection::answer(int was_sent) {
  if (was_sent == 0) lose();
  for (int unsent = pq().flush(conn_); unsent != 0; unsent = pq().flush(conn_)) {
    if (unsent < 0) lose();
    await(POLLIN | POLLOUT);
  }
  rows last;
  std::optional<sql_error> refused;
  while (true) {
    while (pq().is_busy(conn_) != 0) await(POLLIN);
    pg_result* const result = pq().get_result(conn_);
    if (result == nullptr) break;
    last = rows(result);
    if (const int status = pq().result_status(result); status == kCommandOk || status == kTuplesOk) continue;
    const char* const state = pq().error_field(result, kFieldState);
    const char* const text = pq().error_field(result, kFieldMessage);
    if (state == nullptr || text == nullptr) lose();
    if (ends_connection(state)) throw connection_lost(text);
    refused.emplace(state, text);
  }
  if (pq().status(conn_) != kConnectionOk) lose();
  if (refused) throw sql_error(*refused);
  return last;
}

// Counts its waits and reads no clock, so that the time in which this process was stopped is not the server's silence.
void connection::await(short events) {
  pollfd watched{socket_, events, 0};
  for (auto waited = kAskEvery; ::poll(&watched, 1, static_cast<int>(kAskEvery.count())) <= 0; waited += kAskEvery) {
    if (!patience_.go_on()) throw connection_lost("it did not answer in time");
    if (waited < patience_.silence) continue;
    throw connection_lost("it did not answer for " + std::to_string(waited.count() / 1000) + " s");
  }
  if ((watched.revents & ~POLLOUT) != 0 && pq().consume_input(conn_) == 0) lose();
}

bool connection::take_notifications(bool is_readable) {
  if (is_readable && pq().consume_input(conn_) == 0) lose();
  bool any = false;
  while (void* const notification = pq().notifies(conn_)) {
    pq().free_memory(notification);
    any = true;
  }
  return any;
}

}  // namespace leveret::core::postgresql
