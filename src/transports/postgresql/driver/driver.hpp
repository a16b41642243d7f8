/// The thread and the connection of a transport. It lets *activities* use the connection in turn, and connects again
/// after a loss. docs/adr/0056-postgresql.md has the reasons.
#pragma once

#include <atomic>
#include <chrono>
#include <functional>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "base/loop.hpp"
#include "transports/postgresql/client/session.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core::postgresql {

using time_point = loop::clock::time_point;
inline constexpr time_point kNever = time_point::max();

/// One kind of work. All functions are called on the driver's thread, or on one that takes its place.
class activity {
 public:
  activity() = default;
  activity(const activity&) = delete;
  activity& operator=(const activity&) = delete;
  virtual ~activity() = default;

  /// Does what needs no connection, and returns when `work` is due.
  [[nodiscard]] virtual time_point prepare() = 0;
  /// Runs a few statements. Handles sql_error, and lets connection_lost pass.
  virtual void work(session& db) = 0;
  /// Answers calls whose deadlines have passed. It is also called during `work`, while a statement runs.
  virtual void expire() {}
  /// Whether `close` should wait for it.
  [[nodiscard]] virtual bool has_work() const = 0;
  /// Answers all open calls with errc::closed. `db` is null without a connection.
  virtual void finish(session* db) = 0;
};

class driver {
 public:
  /// What the last session found.
  struct identity {
    std::string database;     ///< empty before the first session
    std::int64_t server = 0;  ///< also 0 while the server has no place for another one
  };

  /// Connects, and waits for a server that restarts. Throws `error`. If the server or its pool is full, the thread goes
  /// on trying: the program's own transactions may hold the places, and wait for this call.
  driver(const address& to, loop& l, const transport_limits& lim, store_need need);
  ~driver();
  driver(const driver&) = delete;
  driver& operator=(const driver&) = delete;

  /// Starts the thread. The activities must live until `close` has returned.
  void start(std::vector<activity*> activities);

  // Any thread.

  /// Runs `note` on the thread, perhaps while an activity waits for a statement. So it should only add to a queue.
  /// Returns false if the transport is closing.
  [[nodiscard]] bool hand_in(std::function<void()> note);
  /// As `hand_in`, for work that ends by `deadline`, and that a lent thread may do.
  [[nodiscard]] bool offer(std::function<void()> note, time_point deadline);
  /// As transport::lend_thread. If `hand_over` makes an offer while the thread sleeps, the caller works for `doing`.
  void lend_thread(const std::function<void()>& hand_over, activity& doing);
  /// Whether such a caller works now. If it throws statement_left, the thread calls `work` again before anything else.
  [[nodiscard]] bool is_lent() const { return lent_until_ != kNever; }
  void close(time_point deadline);
  [[nodiscard]] bool is_closing() const;
  [[nodiscard]] health how_it_is() const;
  [[nodiscard]] identity broker() const;
  [[nodiscard]] failure closed(const std::string& doing) const;
  [[nodiscard]] const address& at() const noexcept { return at_; }
  [[nodiscard]] loop& events() const noexcept { return loop_; }
  [[nodiscard]] const transport_limits& lim() const noexcept { return limits_; }
  [[nodiscard]] time_point now() const { return loop_.now(); }
  /// Identifies this transport as an owner and as a leader.
  [[nodiscard]] std::int64_t id() const noexcept { return id_; }

  // The driver's thread.

  [[nodiscard]] bool is_connected() const noexcept { return session_.has_value(); }
  /// Changes with each attempt to connect.
  [[nodiscard]] std::int64_t session_id() const noexcept { return id_ + sessions_; }
  /// The notifications since the last call: see wakeups.hpp.
  [[nodiscard]] std::vector<std::string> take_woken();
  /// Whether the last login began at or after `time`, and was refused for a password that cannot change.
  [[nodiscard]] bool is_refused_since(time_point time) const noexcept { return refused_login_ >= time; }
  /// Why a call had to wait until its deadline.
  [[nodiscard]] failure too_late(const std::string& doing) const;
  void set_health(health_state state, const std::string& detail);

 private:
  void run();
  [[nodiscard]] bool add_note(std::function<void()> note, bool wakes);
  [[nodiscard]] bool work_in_place(activity& doing, time_point deadline);
  [[nodiscard]] std::chrono::milliseconds max_silence() const { return limits_.heartbeat * 3 / 2; }
  void take_inbox();
  [[nodiscard]] bool is_past_close(std::chrono::milliseconds by) const;
  void connect();
  void connect_first(store_need need);
  void try_to_connect();
  void on_lost(const std::string& why, bool is_refused = false);
  void on_broken(const connection_lost& e);
  void check_after_freeze();
  void sleep(time_point until, std::unique_lock<std::mutex>& in_round);
  void read_notifications(bool is_readable);
  void wake() const;

  const address at_;
  loop& loop_;
  const transport_limits limits_;
  const std::int64_t id_;
  std::vector<activity*> activities_;
  std::optional<session> session_;
  std::int64_t sessions_ = 0;
  std::string lost_process_;  // the server's process of the last session
  std::uint32_t failures_ = 0;
  std::uint32_t refusals_ = 0;  // of the password, since the last session
  time_point connect_at_;
  time_point refused_login_ = time_point::min();  // when it began
  time_point last_work_;
  // By the wall clock, because the steady one stands still while a machine is suspended.
  std::chrono::system_clock::time_point awake_ = std::chrono::system_clock::now();
  bool was_frozen_ = false;
  std::vector<std::string> woken_;
  int wakeup_ = -1;
  time_point sleeps_until_;
  time_point lent_until_ = kNever;
  activity* left_work_ = nullptr;
  // Guards all above, and the activities. The thread holds it unless it sleeps. Other threads never wait for it.
  std::mutex round_mutex_;
  std::atomic<bool> may_lend_{false};  // the thread sleeps, and an answer of the server would not wake it

  mutable std::mutex mutex_;  // a leaf; guards the next five
  std::vector<std::function<void()>> inbox_;
  time_point close_by_ = kNever;
  bool is_closing_ = false;
  health health_;
  identity broker_;

  std::mutex join_mutex_;
  std::thread thread_;
};

}  // namespace leveret::core::postgresql
