/// The transport's thread, which uses the database connections. It takes all operations since its last round, does them
/// in one transaction (group commit), and posts the answers to the loop after the commit. While it sleeps, a thread
/// that would only wait for its operation may do a round itself (`lend_thread`). This saves two wake-ups, which is a
/// fifth to a third of the time of a send.
///
/// A round:
///   1. Take the operations and the doorbell's marks.
///   2. About every 250 ms: renew the own slot, and check other owners, the sidecar and the file.
///   3. Run a transaction if anything needs one: write operations, due messages, leases to return, new leases for free
///      windows. Settlements that store nothing wait for others, as limits.ack_flush says, because their commit must be
///      synced, and no other process can write during that time. If there is only one message to store, another process
///      may do that.
///   4. Serve reads and subscriptions.
///   5. Report cancelled jobs, before the deliveries, so that a consumer knows of them in time.
///   6. Read the bodies of leased messages without the write lock, and deliver them.
///   7. Read results for watched addresses, one limited batch at a time: the next one when the loop has taken the last.
///   8. Post all this to the loop, and sleep until the doorbell rings.
///
/// Locks: the thread that does a round holds `round_mutex_`, also during callbacks of `flush`. The lock of fork.hpp and
/// all other locks are taken after it. `inbox_mutex_`, `health_mutex_` and the mutex of the kick are leaves: nothing is
/// called under them. `round_mutex_` guards all other state.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <random>
#include <string>
#include <thread>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "base/loop.hpp"
#include "message/queue_names.hpp"
#include "transports/sqlite/file/bell.hpp"
#include "transports/sqlite/file/location.hpp"
#include "transports/sqlite/file/offers.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/sqlite/writer/observer.hpp"
#include "transports/sqlite/writer/operations.hpp"
#include "transports/transport.hpp"

namespace leveret::core::sqlite {

inline constexpr std::size_t kTrimAtOnce = 128;  // results dropped in addition to another write

class writer {
 public:
  /// Opens the file and starts the thread. Throws as open_sqlite.
  writer(const location& at, loop& l, const limits& lim);
  /// As `close` without a grace period.
  ~writer();
  writer(const writer&) = delete;
  writer& operator=(const writer&) = delete;

  /// Any thread. Returns false if the writer is closed; the operation then stays unchanged.
  [[nodiscard]] bool hand_in(operation&& op);
  /// As transport::lend_thread. Any thread, but not from a callback of this transport.
  void lend_thread(const std::function<void()>& hand_over);
  [[nodiscard]] bool closed() const;
  [[nodiscard]] health how_it_is() const;
  /// Blocks until the thread has ended. Any thread but the loop's.
  void close(loop::clock::time_point deadline);

 private:
  using steady = std::chrono::steady_clock;

  struct subscription {
    std::string queue;
    queue_key key = 0;
    window w;
    std::shared_ptr<subscriber> events;
    std::uint64_t messages = 0;  // delivered or leased
    std::uint64_t bytes = 0;
    std::uint64_t freed_messages = 0;  // by the running transaction
    std::uint64_t freed_bytes = 0;
    bool maybe_ready = true;  // a message may be waiting in its queue
    // For an ordered queue (otherwise `base` is empty): the queue to which it belongs; from how many such queues this
    // process takes a message before it leaves them to others; whether others have had their chance (`share_out`).
    std::string base;
    std::uint64_t share = kOrderedShards;
    bool overdue = false;
    bool active = true;  // false: unsubscribed, but kept to report which of its deliveries are lost
  };
  struct held {
    lease l;
    subscription_id sub = 0;
  };
  struct leased {
    lease l;
    subscription_id sub = 0;
    delivery_token token = 0;
  };
  struct watcher {
    std::shared_ptr<std::function<void(result_chunk)>> on_result;
    std::int64_t cursor = 0;
    bool maybe = true;                             // there may be new results
    std::shared_ptr<std::atomic<bool>> in_flight;  // the loop has not taken the last batch yet
  };
  // A role for which this transport has asked to lead.
  struct role {
    bool leads = false;
    steady::time_point asked;
    silence leader;  // of another transport that leads
  };
  // Lets tasks on the loop wake the thread, even after it has ended.
  struct kick {
    std::mutex mutex;
    seat* at = nullptr;
    void ring() {
      const std::lock_guard lock(mutex);
      if (at != nullptr) at->ring_self();
    }
  };

  // writer.cpp: the thread.
  void run();
  /// Steps 1 to 8 except for the sleep. Returns false if no transaction was needed.
  bool round();
  [[nodiscard]] bool only_publishes() const;
  void take_inbox();
  void note_rings(std::uint64_t rung);
  void tick();
  void sleep(std::uint32_t seen, std::unique_lock<std::mutex>& in_round);
  void flush();
  void finish();
  void complete_file();
  [[nodiscard]] bool ending() const;
  void set_health(health_state state, const std::string& detail);
  void on_database_error(const database_error& e);
  [[nodiscard]] failure describe(const database_error& e, const std::string& doing) const;
  [[nodiscard]] bool file_replaced();
  [[nodiscard]] failure closed_failure(const std::string& doing) const;

  // transaction.cpp: step 3.
  [[nodiscard]] bool may_wait(const write_op& op) const;
  [[nodiscard]] bool acks_are_due() const;
  [[nodiscard]] std::chrono::nanoseconds ack_patience() const;
  [[nodiscard]] static bool is_full(const subscription& s) noexcept;
  void join_acks();
  [[nodiscard]] bool needs_transaction();
  void transact();
  void transact_itself(turn_watch& watch);
  [[nodiscard]] bool needs_sync() const;
  [[nodiscard]] bool wait_for_lock();
  void refuse_expired(const std::string& why);
  void run_steps();
  [[nodiscard]] bool has_disk_for(std::uint64_t bytes);
  void step(publish_op& op);
  void step(declare_op& op);
  void step(settle_op& op);
  void step(release_op& op);
  void step(purge_op& op);
  // control.cpp: operations for people and other processes.
  void step(revise_op& op);
  void step(cancel_op& op);
  void step(end_delay_op& op);
  void step(keep_op& op);
  void step(report_op& op);
  void step(exchange_op& op);
  void step(change_op& op);
  void serve(look_op& op);
  void serve(browse_messages_op& op);
  void serve(watch_cancelled_op& op);
  void serve(known_op& op);
  void serve_cancelled();
  // facts.cpp
  void step(set_facts_op& op);
  void step(take_lead_op& op);
  void step(stop_leading_op& op);
  void serve(facts_op& op);
  void serve(lead_op& op);
  void stop_leading_unasked();
  // gates.cpp
  void step(change_gates_op& op);
  void serve(read_gates_op& op);
  void serve(read_entries_op& op);
  [[nodiscard]] settle_outcome settle_one(settlement& s);
  void committed();
  void rolled_back(const database_error& e);
  void free_room(const held& h);
  void forget(delivery_token token);
  void give_back_later(delivery_token token);

  // leases.cpp.
  void step_owners();
  void step_leases();
  [[nodiscard]] bool has_room(const subscription& s) const;
  [[nodiscard]] bool has_its_share(const subscription& s) const;
  void share_out();

  // shared_commits.cpp. An offer is that of the first operation in `writes_`, and ends within `transact`.
  [[nodiscard]] bool has_only_a_send() const;
  /// These two return true if another process has stored the message. Its operation is then answered.
  [[nodiscard]] bool store_through_another(turn_watch& watch, std::chrono::milliseconds patience);
  bool withdraw_offer();
  /// As `withdraw_offer`, with the write lock. Then the receipt shows what a silent writer has done.
  void end_offer();
  void accept_offered();
  void step_offers();

  // answers.cpp.
  void answer(write_op& op);
  void refuse(write_op& op, const failure& why, bool unknown);

  // reads.cpp: steps 4 to 7.
  void serve_others();
  void serve(subscribe_op& op);
  void serve(resize_op& op);
  void serve(unsubscribe_op& op);
  void serve(watch_op& op);
  void serve(unwatch_op& op);
  void serve(stats_op& op);
  void serve(browse_op& op);
  void serve(fetch_op& op);
  void refuse(other_op& op, const failure& why);
  void deliver();
  void lose_everything();
  void serve_watchers();
  void update_interest();

  void post(std::function<void()> task) {
    out_.push_back(std::move(task));
    out_is_short_ = false;
  }
  /// As `post`, for a task that takes very little time. This thread may run it in the place of a sleeping loop.
  void post_short(std::function<void()> task) {
    if (out_.empty()) out_is_short_ = true;
    out_.push_back(std::move(task));
  }

  loop& loop_;
  const limits limits_;
  const location at_;
  store store_;
  const file_identity file_;
  seat seat_;
  offers offers_;
  observer observer_;
  std::mt19937_64 random_;
  std::shared_ptr<kick> kick_;

  std::mutex round_mutex_;
  // Then no other thread takes the mutex, which would not be fair otherwise.
  std::atomic<bool> thread_wants_round_{false};
  std::atomic<std::thread::id> lender_;  // its operations need no ring, because it does them itself
  mutable std::mutex inbox_mutex_;
  std::vector<operation> inbox_;
  bool closing_ = false;
  loop::clock::time_point close_by_;
  mutable std::mutex health_mutex_;
  health health_;
  std::mutex join_mutex_;
  std::thread thread_;

  // Used only by the thread that does the round.
  std::deque<write_op> writes_;
  bool is_offered_ = false;
  std::vector<write_op> acks_;  // settlements that wait for others, up to limits.ack_flush
  std::size_t acked_ = 0;       // the deliveries in them
  steady::time_point acks_since_ = steady::now();
  bool acks_are_rare_ = false;               // there was no other one for a long time, so they do not wait
  std::chrono::nanoseconds commit_took_{0};  // the last synced one
  std::vector<other_op> others_;
  std::vector<std::function<void()>> out_;
  bool out_is_short_ = false;
  bool published_ = false;  // since the last sleep
  std::map<subscription_id, subscription> subs_;
  std::size_t active_subs_ = 0;
  std::unordered_map<delivery_token, held> held_;
  delivery_token last_token_ = 0;
  std::deque<leased> unread_;      // leased messages whose bodies are not read yet
  std::vector<lease> give_backs_;  // to return without counting a crash, as soon as a commit succeeds
  std::map<std::string, watcher> watchers_;
  std::map<std::string, std::int64_t> watched_;  // how far the results of an address were read that is not watched any
                                                 // more, so that no result comes twice
  owner_key owner_ = 0;
  bool owner_moved_ = false;
  std::map<queue_key, std::int64_t> consumers_;  // as the database should have them
  bool consumers_changed_ = false;
  std::unordered_set<queue_key> recounted_;  // the queues for which the database has another number
  std::vector<owner_key> gone_;
  std::optional<unix_ms> first_due_;
  bool look_for_due_ = true;
  bool trim_ = false;
  bool trim_gates_ = false;
  std::uint64_t disk_room_ = 0;  // bytes of new messages until the disk's free space is checked again
  std::function<void(cancelled_job)> on_cancelled_;
  std::int64_t cancelled_cursor_ = 0;
  bool maybe_cancelled_ = false;
  std::map<std::string, role> roles_;
  steady::time_point next_control_trim_;
  bool blocked_ = false;  // reported by `health`
  steady::time_point next_tick_;
  steady::time_point next_trim_look_;
  steady::time_point retry_at_;  // no attempts of its own before this time, because the disk failed

  // About the running transaction.
  std::size_t in_transaction_ = 0;     // the number of operations from writes_ in it
  std::uint64_t published_bytes_ = 0;  // of new messages
  owner_key new_owner_ = 0;
  std::vector<collected_offer> collected_;
  std::unordered_set<delivery_token> ended_;
  std::vector<std::pair<delivery_token, lease>> replaced_;  // deliveries that became smaller
  std::vector<leased> leased_;
  std::vector<subscription_id> exhausted_;
  bool gone_done_ = false;
};

}  // namespace leveret::core::sqlite
