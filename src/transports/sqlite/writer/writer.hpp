/// The transport's thread, which uses the database connections. It takes all operations since its last round, does them
/// in one transaction (group commit), and posts the answers to the loop after the commit. While it sleeps, a thread
/// that would only wait for its operation may do a round itself (`lend_thread`). This saves two wake-ups, which is a
/// fifth to a third of the time of a send.
///
/// A round:
///   1. Take the operations and the doorbell's marks.
///   2. About every 250 ms: renew the own slot, and check other owners, the sidecar and the file.
///   3. Run a transaction if anything needs one. If there is only one message to store, another process may do that.
///   4. Serve reads and subscriptions.
///   5. Report cancelled jobs, before the deliveries, so that a consumer knows of them in time.
///   6. Read the bodies of leased messages without the write lock, and deliver them.
///   7. Read results for watched addresses, one limited batch at a time: the next one when the loop has taken the last.
///   8. Post all this to the loop, and sleep until the doorbell rings.
///
/// Locks: the thread that does a round holds `round_mutex_`, also during callbacks of the outbox. The lock of fork.hpp
/// and all other locks are taken after it. The mutexes of `inbox`, `file_health` and `watchers` are leaves: nothing is
/// called under them. `round_mutex_` guards all other state.
#pragma once

#include <atomic>
#include <chrono>
#include <functional>
#include <mutex>
#include <random>
#include <thread>
#include <utility>
#include <vector>

#include "transports/sqlite/writer/roles.hpp"
#include "transports/sqlite/writer/transactions.hpp"

namespace leveret::core::sqlite {

class writer {
 public:
  /// Opens the file and starts the thread. Throws as open_sqlite.
  writer(const location& at, loop& l, const transport_limits& lim);
  /// As `close` without a grace period.
  ~writer();
  writer(const writer&) = delete;
  writer& operator=(const writer&) = delete;

  /// Any thread. Moves from `op`. Returns false if the writer is closed; the operation then stays unchanged.
  [[nodiscard]] bool hand_in(operation& op);
  /// As transport::lend_thread. Any thread, but not from a callback of this transport.
  void lend_thread(const std::function<void()>& hand_over);
  [[nodiscard]] bool closed() const { return inbox_.closed(); }
  [[nodiscard]] health how_it_is() const { return file_.status.get(); }
  /// Blocks until the thread has ended. Any thread but the loop's.
  void close(loop::clock::time_point deadline);

 private:
  using steady = std::chrono::steady_clock;

  void run();
  /// Steps 1 to 8 except for the sleep. Returns false if no transaction was needed.
  bool round(bool is_lent = false);
  void take_inbox();
  void update_interest() { file_.here.set_interest(subs_.interest() | watchers_.interest()); }
  void tick();
  void sleep(std::uint32_t seen, std::unique_lock<std::mutex>& in_round);
  void while_locked();

  void serve_others();
  void serve(subscribe_op& op);
  void serve(resize_op& op);
  void serve(unsubscribe_op& op);
  void serve(watch_op& op);
  void serve(unwatch_op& op);
  void serve(watch_cancelled_op& op);
  void serve(lead_op& op) { roles_.lead(op); }
  void serve(look_op& op);
  /// Finds a subscription that has come in this round, and is served after the round's writes.
  [[nodiscard]] std::vector<other_op>::iterator find_unserved(subscription_id id);

  [[nodiscard]] bool ending() const { return inbox_.is_overdue(file_.events.now()); }
  void finish();
  void return_deliveries();
  void complete_file();

  const transport_limits limits_;
  open_file file_;
  inbox inbox_;
  ownership owner_{file_.db, file_.here};
  subscriptions subs_{file_, owner_};
  deliveries held_{file_, owner_, subs_};
  watchers watchers_{file_};
  transactions writes_{file_, limits_, inbox_, owner_, subs_, held_, watchers_, [this] { while_locked(); }};
  roles roles_{file_, [this](change_op op) { writes_.add(std::move(op)); }};
  std::vector<other_op> others_;
  std::mt19937_64 random_;
  steady::time_point next_tick_;

  std::mutex round_mutex_;
  // Then no other thread takes the mutex, which would not be fair otherwise.
  std::atomic<bool> thread_wants_round_{false};
  std::atomic<std::thread::id> lender_;  // its operations need no ring, because it does them itself
  std::mutex join_mutex_;
  std::thread thread_;
};

}  // namespace leveret::core::sqlite
