#include "transports/postgresql/driver/driver.hpp"

#include <poll.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <utility>

#include "base/faults.hpp"
#include "base/signals_blocked.hpp"
#include "base/system.hpp"
#include "message/ids.hpp"
#include "transports/postgresql/client/hosts.hpp"
#include "transports/postgresql/client/server_warnings.hpp"
#include "transports/refused_login.hpp"

namespace leveret::core::postgresql {
namespace {

/// A worker must be back before others take it for dead.
constexpr std::chrono::milliseconds kMaxReconnectPause{1000};
constexpr std::chrono::milliseconds kFirstConnectPause{250};
/// How long a statement may run after the deadline of `close`. Without its end, held messages would count a crash.
constexpr std::chrono::milliseconds kLastStatement{1000};
/// How often deadlines are checked while work waits.
constexpr std::chrono::milliseconds kCheckDeadlines{20};

/// A program that has sent nothing for so long closes its connection.
std::chrono::milliseconds max_idle() {
  return std::chrono::milliseconds(faults::threshold("LEVERET_POSTGRESQL_IDLE_MS", 60'000));
}

/// The state of `lend_thread` on the calling thread.
struct loan {
  const driver* to = nullptr;
  time_point deadline = kNever;  // of its offer
};
thread_local loan current_loan;

}  // namespace

driver::driver(const address& to, loop& l, const transport_limits& lim, store_need need)
    : at_(to), loop_(l), limits_(lim), id_(random_id()), last_work_(l.now()) {
  connect_first(need);
  try {
    wakeup_ = os::make_event();
  } catch (const std::runtime_error& why) {
    throw broker_unavailable("cannot use " + at_.shown + ": " + why.what());
  }
}

driver::~driver() { ::close(wakeup_); }

void driver::start(std::vector<activity*> activities) {
  activities_ = std::move(activities);
  const signals_blocked blocked;
  thread_ = std::thread([this] { run(); });
}

bool driver::hand_in(std::function<void()> note) { return add_note(std::move(note), true); }

// A lent thread can leave some statements only by giving up the connection. So it gets no work with a short deadline.
bool driver::offer(std::function<void()> note, time_point deadline) {
  const bool is_taken = current_loan.to == this && deadline != kNever && deadline > now() + max_silence();
  if (is_taken) current_loan = {nullptr, deadline};
  return add_note(std::move(note), !is_taken);
}

void driver::lend_thread(const std::function<void()>& hand_over, activity& doing) {
  if (!may_lend_ || loop_.on_loop()) return hand_over();
  current_loan = {this};
  try {
    hand_over();
  } catch (...) {
    current_loan = {};
    wake();
    throw;
  }
  const time_point deadline = std::exchange(current_loan, {}).deadline;
  if (deadline != kNever && !work_in_place(doing, deadline)) wake();
}

// Returns whether the thread can sleep on.
bool driver::work_in_place(activity& doing, time_point deadline) {
  const std::unique_lock in_round(round_mutex_, std::try_to_lock);
  if (!in_round.owns_lock() || !may_lend_ || !session_ || doing.has_work()) return false;
  take_inbox();
  if (was_frozen_ || doing.prepare() > now() || !session_) return false;
  lent_until_ = deadline;
  try {
    doing.work(*session_);
  } catch (const statement_left&) {
    left_work_ = &doing;
    may_lend_ = false;
  } catch (const connection_lost& e) {
    on_broken(e);
  }
  lent_until_ = kNever;
  last_work_ = now();
  const auto can_wait = [this](activity* each) { return each->prepare() >= sleeps_until_ && !each->has_work(); };
  return session_ && left_work_ == nullptr && std::all_of(activities_.begin(), activities_.end(), can_wait);
}

bool driver::add_note(std::function<void()> note, bool wakes) {
  {
    const std::lock_guard lock(mutex_);
    if (is_closing_) return false;
    inbox_.push_back(std::move(note));
    if (!wakes || inbox_.size() > 1) return true;
  }
  wake();
  return true;
}

void driver::wake() const { os::set_event(wakeup_); }

void driver::close(time_point deadline) {
  {
    const std::lock_guard lock(mutex_);
    is_closing_ = true;
    close_by_ = std::min(close_by_, std::max(deadline, now()));
  }
  wake();
  const std::lock_guard lock(join_mutex_);
  if (thread_.joinable()) thread_.join();
}

bool driver::is_closing() const {
  const std::lock_guard lock(mutex_);
  return is_closing_;
}

bool driver::is_past_close(std::chrono::milliseconds by) const {
  const std::lock_guard lock(mutex_);
  return now() - by >= close_by_;
}

health driver::how_it_is() const {
  const std::lock_guard lock(mutex_);
  return health_;
}

void driver::set_health(health_state state, const std::string& detail) {
  const std::lock_guard lock(mutex_);
  health_ = {state, detail};
}

driver::identity driver::broker() const {
  const std::lock_guard lock(mutex_);
  return broker_;
}

failure driver::closed(const std::string& doing) const {
  if (const health is = how_it_is(); is.state == health_state::connecting) {
    return {errc::closed, "cannot " + doing + " before the transport was closed: " + is.detail};
  }
  return {errc::closed, "cannot " + doing + " on " + at_.shown + ": the transport is closed; open it again"};
}

failure driver::too_late(const std::string& doing) const {
  const health is = how_it_is();
  const std::string why = is.state == health_state::connecting
                              ? is.detail
                              : at_.shown + " did not answer in time; check the server's load and its replicas";
  return {errc::broker_unavailable, "cannot " + doing + ": " + why};
}

std::vector<std::string> driver::take_woken() { return std::exchange(woken_, {}); }

void driver::read_notifications(bool is_readable) {
  if (!session_) return;
  for (std::string& text : session_->raw().take_notifications(is_readable)) woken_.push_back(std::move(text));
}

void driver::take_inbox() {
  std::vector<std::function<void()>> notes;
  {
    const std::lock_guard lock(mutex_);
    notes.swap(inbox_);
  }
  const auto before = std::exchange(awake_, std::chrono::system_clock::now());
  was_frozen_ = session_ && (was_frozen_ || awake_ - before > kFrozenAfter);
  for (const auto& note : notes) note();
  for (activity* const each : activities_) each->expire();
}

void driver::connect() {
  const auto go_on = [this] {
    const bool was_closing = is_closing();
    take_inbox();
    if (now() >= lent_until_) return false;
    if (!was_closing) return true;
    if (is_connected()) return !is_past_close(kLastStatement);
    const auto has_work = [](const activity* each) { return each->has_work(); };
    return !is_past_close({}) && std::any_of(activities_.begin(), activities_.end(), has_work);
  };
  const bool is_first = ++sessions_ == 1;
  session& db = session_.emplace(at_, session_id(), patience{limits_.connect_timeout, max_silence(), go_on}, is_first);
  if (!lost_process_.empty()) db.end_process(lost_process_);
  lost_process_.clear();
  refusals_ = 0;
  record_login(at_.shown);
  if (limits_.warn) warn_of_server(db, at_, is_first, loop_, limits_);
  const std::lock_guard lock(mutex_);
  broker_ = {db.database(), db.server()};
  health_ = {};
}

void driver::connect_first(store_need need) {
  // A URL for which this process has waited in vain. Threads that try it one after the other must not each wait again.
  static std::atomic<std::size_t> given_up{0};
  const std::size_t url = std::hash<std::string>{}(at_.shown);
  const auto began = std::chrono::steady_clock::now();
  const std::chrono::milliseconds most = connect_timeout_of(at_, limits_.connect_timeout);
  while (true) {
    try {
      sessions_ = 0;
      connect();
      if (given_up == url) given_up = 0;
      return;
    } catch (const connection_lost& e) {
      const std::string why = e.what();
      const login_cause cause = cause_of(e);
      session_.reset();
      const bool can_wait = need == store_need::later && (is_transient(cause) || cause == login_cause::unreachable);
      if (is_full(why) || can_wait) return set_health(health_state::connecting, cannot_connect(at_, why));
      if (cause == login_cause::password) {
        if (has_fixed_password(at_)) record_refusal(at_.shown);
        throw login_refused_error(cannot_connect(at_, why));
      }
      if (!is_transient(cause)) throw broker_unavailable(cannot_connect(at_, why));
      const bool is_coming =
          why.find("57P03: ") != std::string::npos || why.find("the database system is") != std::string::npos;
      if (given_up == url || std::chrono::steady_clock::now() - began >= (is_coming ? 3 * most : most)) {
        given_up = url;
        throw broker_unavailable(cannot_connect(at_, why));
      }
    }
    std::this_thread::sleep_for(kFirstConnectPause);
  }
}

void driver::try_to_connect() {
  const bool was_lost = how_it_is().state == health_state::connecting;  // not just closed for lack of work
  const time_point began = now();
  refused_login_ = time_point::min();
  try {
    connect();
    if (was_lost && limits_.warn) {
      loop_.post(
          [warn = limits_.warn, to = at_.shown] { warn("connection_restored", "connected to " + to + " again"); });
    }
  } catch (const connection_lost& e) {
    on_lost(cannot_connect(at_, e.what()), cause_of(e) == login_cause::password);
    if (how_it_is().is_password_refused) refused_login_ = began;
    // The server may have been restarted, and the transactions that hold its places must be able to send.
    const std::lock_guard lock(mutex_);
    if (is_full(e.what())) broker_.server = 0;
  } catch (const error& e) {
    on_lost(e.what());
  }
}

void driver::on_lost(const std::string& why, bool is_refused) {
  if (limits_.warn && how_it_is().state != health_state::connecting) {
    loop_.post([warn = limits_.warn, why] { warn("connection_lost", why); });
  }
  if (session_ && lost_process_.empty()) lost_process_ = session_->process();
  session_.reset();
  if (is_refused) {
    if (refusals_ == 0) warn_of_refusal(loop_, limits_, why);
    if (has_fixed_password(at_)) record_refusal(at_.shown);
    connect_at_ = now() + refusal_backoff(refusals_++, limits_);
    const std::lock_guard lock(mutex_);
    health_ = {health_state::connecting, why, false, has_fixed_password(at_)};
    return;
  }
  set_health(health_state::connecting, why);
  const std::chrono::milliseconds most = std::min(limits_.reconnect_max, kMaxReconnectPause);
  connect_at_ = now();
  if (failures_ > 0) connect_at_ += full_jitter(failures_, limits_.reconnect_min, most, system_random());
  ++failures_;
}

void driver::on_broken(const connection_lost& e) {
  on_lost("the connection to " + at_.shown + " was lost (" + e.what() + "); Leveret connects again");
}

void driver::check_after_freeze() {
  if (!std::exchange(was_frozen_, false) || !session_) return;
  const std::chrono::milliseconds usual = session_->raw().allow_silence(kSilenceAfterFreeze);
  try {
    session_->raw().script("SELECT");
  } catch (const sql_error&) {  // NOLINT(bugprone-empty-catch): that is an answer too
  }
  session_->raw().allow_silence(usual);
}

void driver::sleep(time_point until, std::unique_lock<std::mutex>& in_round) {
  if (session_) until = std::min(until, now() + kFrozenAfter / 2);
  const std::chrono::nanoseconds time = std::max<std::chrono::nanoseconds>(until - now(), {});
  const timespec timeout{time / std::chrono::seconds(1), (time % std::chrono::seconds(1)).count()};
  const bool may_lend = session_ && !session_->listens() && !session_->wraps_calls();
  const short events = may_lend ? short{POLLRDHUP} : short{POLLIN};
  pollfd watched[] = {{wakeup_, POLLIN, 0}, {session_ ? session_->raw().socket() : -1, events, 0}};
  sleeps_until_ = until;
  may_lend_ = may_lend;
  in_round.unlock();
  const int ready = ::ppoll(watched, 2, &timeout, nullptr);
  may_lend_ = false;
  in_round.lock();
  if (left_work_ != nullptr && session_) return std::exchange(left_work_, nullptr)->work(*session_);
  if (ready <= 0) return;
  if (watched[0].revents != 0) os::clear_event(wakeup_);
  if (watched[1].revents != 0) read_notifications(true);
}

void driver::run() {
  os::name_thread("leveret-pg");
  const std::chrono::milliseconds idle = max_idle();
  std::unique_lock in_round(round_mutex_);
  time_point closes_since = kNever;
  while (true) {
    const bool was_closing = is_closing();  // before the inbox is taken, so that nothing stays in it
    if (was_closing && closes_since == kNever) connect_at_ = closes_since = now();  // a pause could outlast the close
    take_inbox();
    time_point next = kNever;
    bool has_work = false;
    try {
      check_after_freeze();
      for (activity* const each : activities_) {
        time_point due = each->prepare();
        if (session_ && due <= now()) {
          each->work(*session_);
          last_work_ = now();
          read_notifications(false);
          due = {};
        }
        next = std::min(next, due);
        has_work = has_work || each->has_work();
      }
      if (session_ && (next > now() || now() >= connect_at_ + kMaxReconnectPause)) failures_ = 0;
      if (was_closing && (!has_work || is_past_close({}) || is_refused_since(closes_since))) break;
      // It connects again even without work, so that its health is known.
      const bool connects = !session_ && (next <= now() || how_it_is().state == health_state::connecting);
      if (connects && now() >= connect_at_) {
        try_to_connect();
        continue;
      }
      if (session_ && next == kNever && now() >= last_work_ + idle) session_.reset();
      if (connects) next = connect_at_;
      if (next > now()) sleep(std::min(next, now() + (has_work ? kCheckDeadlines : idle)), in_round);
    } catch (const connection_lost& e) {
      on_broken(e);
    }
  }
  {
    const std::lock_guard lock(mutex_);
    close_by_ = std::min(close_by_, now() + limits_.connect_timeout);
  }
  for (activity* const each : activities_) {
    try {
      each->finish(session_ ? &*session_ : nullptr);
    } catch (const std::runtime_error&) {
      session_.reset();  // other workers see that its lock is gone
    }
  }
  session_.reset();
  set_health(health_state::closed, "closed");
}

}  // namespace leveret::core::postgresql
