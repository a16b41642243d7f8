/// Does the waiting write operations in one transaction (group commit), together with what the consumers need: due
/// messages, leases to return, new leases for free windows. Answers the operations after the commit.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "transports/result_cap.hpp"
#include "transports/sqlite/store/expiry.hpp"
#include "transports/sqlite/writer/deliveries.hpp"
#include "transports/sqlite/writer/send_loops.hpp"
#include "transports/sqlite/writer/shared_commits.hpp"
#include "transports/sqlite/writer/waiting_acks.hpp"
#include "transports/sqlite/writer/watchers.hpp"

namespace leveret::core::sqlite {

class transactions {
 public:
  using steady = std::chrono::steady_clock;

  /// `while_locked` does what needs no write lock. It is called again and again while another program has that lock.
  transactions(open_file& file, const transport_limits& lim, const inbox& in, ownership& owner, subscriptions& subs,
               deliveries& held, watchers& watching, std::function<void()> while_locked)
      : file_(file),
        limits_(lim),
        inbox_(in),
        owner_(owner),
        subs_(subs),
        held_(held),
        watchers_(watching),
        while_locked_(std::move(while_locked)) {}

  void add(write_op&& op);
  /// Runs a transaction. Returns false if none was needed. A thread that `is_lent` does not wait long for the lock.
  bool run(bool is_lent);
  void tick(steady::time_point now);
  /// Takes the doorbell's marks. Any mark ends a rest.
  void take_rings();
  /// A program that reads something may be waiting for a job. That ends its loop of sends, and the workers' rests.
  void note_read();
  void refuse_all(const failure& why);

  [[nodiscard]] bool idle() const noexcept { return writes_.empty() && acks_.empty(); }
  /// Without consumers and waiting acknowledgements, a round is a single transaction, and does not change when the next
  /// round is due.
  [[nodiscard]] bool only_publishes() const noexcept {
    return subs_.active() == 0 && held_.size() == 0 && acks_.empty();
  }
  /// When a rest ends, or the waiting acknowledgements must be stored. Never if there are none.
  [[nodiscard]] steady::time_point acks_due() const;
  /// Whether a message was published since the last call.
  bool take_published() noexcept { return std::exchange(published_, false); }

 private:
  [[nodiscard]] bool acks_are_due() const;
  [[nodiscard]] bool may_rest() const;
  void end_rest();
  [[nodiscard]] bool is_needed();
  [[nodiscard]] bool has_only_a_send() const;
  void transact();
  void transact_itself(turn_watch& watch);
  [[nodiscard]] std::optional<database_error> attempt(turn_watch& watch);
  [[nodiscard]] bool needs_sync() const;
  [[nodiscard]] bool wait_for_lock();
  /// An offer is that of the first operation, and ends within `transact`. If it was stored, this answers the operation
  /// and returns true.
  bool withdraw_offer(bool has_lock = false);
  void run_steps();
  void warn_of_disk();
  void step(write_op& op);
  void committed();
  void rolled_back(const database_error& e);
  void answer(write_op& op);
  void refuse(write_op& op, const failure& why, bool unknown);
  void refuse_expired(const std::string& why);
  void refuse_late_changes(const std::string& why);

  open_file& file_;
  const transport_limits& limits_;
  const inbox& inbox_;
  ownership& owner_;
  subscriptions& subs_;
  deliveries& held_;
  watchers& watchers_;
  const std::function<void()> while_locked_;
  bool is_lent_ = false;
  intake intake_{file_, limits_};
  expiry expiry_{file_.db};
  shared_commits shared_{file_};
  waiting_acks acks_{limits_, steady::now()};
  send_loop loop_;
  worker_rest rest_{file_.here, limits_};

  std::deque<write_op> writes_;
  std::size_t in_transaction_ = 0;           // the number of them in the running transaction
  std::chrono::nanoseconds commit_took_{0};  // the last synced one
  std::uint64_t offered_rings_ = 0;          // for the offers in the running transaction
  bool sends_in_loop_ = false;               // the running send
  bool published_ = false;
  drop_warning drop_warning_;
  bool trim_ = false;
  bool trim_gates_ = false;
  bool expire_ = false;
  steady::time_point next_trim_look_;
  steady::time_point next_warning_;
};

}  // namespace leveret::core::sqlite
