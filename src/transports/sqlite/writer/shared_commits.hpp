/// Messages that another process stores for this one, and that this one stores for others: see file/offers.hpp.
#pragma once

#include <chrono>
#include <utility>
#include <vector>

#include "transports/sqlite/writer/intake.hpp"

namespace leveret::core::sqlite {

class shared_commits {
 public:
  explicit shared_commits(open_file& file) : file_(file) {}

  // As a sender.
  /// Offers the operation's only message, and waits as `offers::offer` does.
  void offer(const publish_op& op, turn_watch& watch, std::chrono::milliseconds patience);
  [[nodiscard]] bool is_offered() const noexcept { return is_offered_; }
  [[nodiscard]] bool is_stored() const { return is_offered_ && file_.offered.is_stored(); }
  /// Returns true if another process has stored the message. With the write lock, the receipt shows what a silent
  /// writer has done.
  [[nodiscard]] bool withdraw(publish_op& op, bool has_lock);
  /// Returns false if the offer stays, because another process may have stored the message.
  [[nodiscard]] bool withdraw_unstored() {
    is_offered_ = is_offered_ && !file_.offered.withdraw_unstored();
    return !is_offered_;
  }

  // As a writer.
  void store_offers(intake& into);
  void answer(offer_fate commit, std::chrono::nanoseconds took = {}) {
    file_.offered.answer(std::exchange(collected_, {}), commit, took);
  }

 private:
  open_file& file_;
  bool is_offered_ = false;
  std::vector<collected_offer> collected_;  // by the running transaction
};

}  // namespace leveret::core::sqlite
