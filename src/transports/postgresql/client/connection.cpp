#include "transports/postgresql/client/connection.hpp"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <future>
#include <mutex>
#include <set>
#include <thread>
#include <utility>

#include "base/signals_blocked.hpp"
#include "transports/postgresql/client/hosts.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr std::chrono::milliseconds kAskEvery{20};
constexpr std::chrono::milliseconds kLeaveStatementAfter = 25 * kAskEvery;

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

/// Whether the error says that this server or connection will not serve us any more.
bool ends_connection(std::string_view state, bool is_read_only) {
  const bool is_former_primary = state == "25006" && !is_read_only;
  return state.empty() || state.substr(0, 2) == "08" || state.substr(0, 3) == "57P" || is_former_primary;
}

/// Waits up to `kAskEvery`, also on a thread of the program that gets signals.
bool is_ready_soon(pollfd& watched) {
  const auto until = std::chrono::steady_clock::now() + kAskEvery;
  for (auto left = kAskEvery; left.count() > 0;) {
    if (::poll(&watched, 1, static_cast<int>(left.count())) > 0) return true;
    left = std::chrono::ceil<std::chrono::milliseconds>(until - std::chrono::steady_clock::now());
  }
  return false;
}

}  // namespace

connection::connection(const address& to, patience wait) : patience_(std::move(wait)) {
  static_cast<void>(pq());
  // On a thread of its own, because nothing can interrupt libpq while it looks up a name or tries hosts. If this
  // function gives up, that thread closes the connection.
  std::packaged_task<login()> task([to, limit = patience_.connect] { return connect_to_primary(to, limit); });
  std::future<login> made = task.get_future();
  {
    const signals_blocked blocked;
    std::thread(std::move(task)).detach();
  }
  while (made.wait_for(kAskEvery) != std::future_status::ready) {
    if (!patience_.go_on()) throw connection_lost("it did not answer in time");
  }
  auto [conn, why_not, is_read_only, cause] = made.get();
  if (!conn) throw login_failed(why_not, cause);
  if (pq().set_nonblocking(conn.get(), 1) != 0) throw connection_lost(last_error(conn.get()));
  is_read_only_ = is_read_only;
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

rows connection::query(const std::string& sql, const std::vector<argument>& arguments, const std::string& name) {
  const bool may_leave = std::exchange(may_leave_, false);
  const std::chrono::milliseconds longer = std::exchange(longer_, {});
  std::vector<std::string_view> values;
  values.reserve(arguments.size());
  for (const argument& each : arguments) {
    if (each.bytes().size() > INT32_MAX / 2) throw sql_error("54000", "a statement may have at most 1 GiB");
    values.push_back(each.bytes());
  }
  if (name.empty() || prepared_.count(name) != 0) {
    if (send(sql, values, 1, name) == 0) lose();
    rest_ = [this] { return answer(1); };
  } else {
    rest_ = [this, names = send_pipeline({{sql, values, name}})] {
      return read_pipeline(names).front().get().value_or(rows());
    };
  }
  if (longer.count() > 0) patient_until_ = std::chrono::steady_clock::now() + patience_.silence + longer;
  if (may_leave) {
    flush(true);
    while (pq().is_busy(conn_) != 0) await(POLLIN, true);
  }
  return resume();
}

rows connection::query_text(const std::string& sql, const std::vector<std::string>& arguments) {
  return answer(send(sql, {arguments.begin(), arguments.end()}, 0));
}

rows connection::script(const std::string& sql) {
  patient_until_ = {};
  return answer(pq().send_query(conn_, sql.c_str()));
}

int connection::send(const std::string& sql, const std::vector<std::string_view>& values, int format,
                     const std::string& name) {
  patient_until_ = {};
  std::vector<const char*> starts;
  std::vector<int> lengths;
  for (const std::string_view value : values) {
    starts.push_back(value.data());  // NOLINT(bugprone-suspicious-stringview-data-usage): texts are whole strings
    lengths.push_back(static_cast<int>(value.size()));
  }
  const std::vector<int> formats(values.size(), format);
  const int count = static_cast<int>(values.size());
  if (!name.empty()) {
    return pq().send_query_prepared(conn_, name.c_str(), count, starts.data(), lengths.data(), formats.data(), format);
  }
  return pq().send_query_params(conn_, sql.c_str(), count, nullptr, starts.data(), lengths.data(), formats.data(),
                                format);
}

std::vector<sql_outcome> connection::pipeline(const std::vector<piped>& all) {
  return read_pipeline(send_pipeline(all));
}

std::vector<std::string> connection::send_pipeline(const std::vector<piped>& all) {
  if (pq().enter_pipeline(conn_) == 0) lose();
  std::vector<std::string> new_names;
  new_names.reserve(all.size());
  for (const piped& each : all) {
    const bool is_new = !each.name.empty() && prepared_.insert(each.name).second;
    new_names.push_back(is_new ? each.name : std::string());
    if (is_new && pq().send_prepare(conn_, each.name.c_str(), each.sql.c_str(), 0, nullptr) == 0) lose();
    if (send(each.sql, each.values, 1, each.name) == 0) lose();
  }
  if (pq().sync_pipeline(conn_) == 0) lose();
  return new_names;
}

std::vector<sql_outcome> connection::read_pipeline(const std::vector<std::string>& new_names) {
  flush();
  std::vector<sql_outcome> outcomes(new_names.size());
  for (std::size_t i = 0; i < new_names.size(); ++i) {
    const sql_outcome preparing = new_names[i].empty() ? sql_outcome() : read_outcome();
    outcomes[i] = read_outcome();
    if (new_names[i].empty() || preparing.found) continue;
    prepared_.erase(new_names[i]);
    outcomes[i] = preparing;
  }
  for (sql_outcome commit = read_outcome(); commit.refused; commit = read_outcome()) outcomes.back() = commit;
  if (pq().exit_pipeline(conn_) == 0) lose();
  return outcomes;
}

rows connection::answer(int was_sent) {
  if (was_sent == 0) lose();
  flush();
  sql_outcome last = read_outcome();
  if (last.refused) throw sql_error(*last.refused);
  return std::move(last.found).value_or(rows());
}

void connection::flush(bool may_leave) {
  for (int unsent = pq().flush(conn_); unsent != 0; unsent = pq().flush(conn_)) {
    if (unsent < 0) lose();
    await(POLLIN | POLLOUT, may_leave);
  }
}

// Reads to the end, because the commit comes after the rows and may still fail.
sql_outcome connection::read_outcome() {
  sql_outcome last;
  while (true) {
    while (pq().is_busy(conn_) != 0) await(POLLIN);
    pg_result* const result = pq().get_result(conn_);
    if (result == nullptr) break;
    rows owned(result);
    const int status = pq().result_status(result);
    if (status == kPipelineSync) break;
    if (status == kPipelineAborted) continue;
    if (status == kCommandOk || status == kTuplesOk) {
      last.found = std::move(owned);
      continue;
    }
    const char* const state = pq().error_field(result, kFieldState);
    const char* const text = pq().error_field(result, kFieldMessage);
    if (state == nullptr || text == nullptr) lose();
    if (ends_connection(state, is_read_only_)) throw connection_lost(std::string(state) + ": " + text);
    last.refused.emplace(state, text);
  }
  if (pq().status(conn_) != kConnectionOk) lose();
  return last;
}

// Counts its waits, so that the time in which this process was stopped is not the server's silence.
void connection::await(short events, bool may_leave) {
  pollfd watched{socket_, events, 0};
  auto awake = std::chrono::system_clock::now();
  for (auto waited = kAskEvery; !is_ready_soon(watched); waited += kAskEvery) {
    if (!patience_.go_on()) throw connection_lost("it did not answer in time");
    // The rest of a large TLS record waits in OpenSSL, where poll does not see it.
    if (pq().consume_input(conn_) == 0) lose();
    if (events == POLLIN && pq().is_busy(conn_) == 0) return;
    if (const auto before = std::exchange(awake, std::chrono::system_clock::now()); awake - before > kFrozenAfter) {
      waited = std::max(waited, patience_.silence - kSilenceAfterFreeze);
      patient_until_ = {};
    }
    if (may_leave && waited == kLeaveStatementAfter) throw statement_left();  // not in the short wait after a freeze
    if (waited < patience_.silence || std::chrono::steady_clock::now() < patient_until_) continue;
    throw connection_lost("it did not answer for " + std::to_string(waited.count() / 1000) + " s");
  }
  if ((watched.revents & ~POLLOUT) != 0 && pq().consume_input(conn_) == 0) lose();
}

std::vector<std::string> connection::take_notifications(bool is_readable) {
  if (is_readable && pq().consume_input(conn_) == 0) lose();
  std::vector<std::string> texts;
  while (pg_notification* const notification = pq().notifies(conn_)) {
    texts.emplace_back(notification->text);
    pq().free_memory(notification);
  }
  return texts;
}

}  // namespace leveret::core::postgresql
