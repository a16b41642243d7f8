/// Ends a wait for a result that will never come, and explains a result that has not come.
#pragma once

#include <chrono>
#include <optional>
#include <set>
#include <string>

#include "jobs/job_view.hpp"
#include "sending/client.hpp"

namespace leveret::core {

/// Looks up a job now and then while a program waits for its result: first after `kFirstLook`, then after pauses that
/// double up to half a minute. All waits of a process together make at most ten look-ups a second, unless they have
/// found nothing. Not thread-safe.
class result_watch {
 public:
  using clock = std::chrono::steady_clock;
  static constexpr std::chrono::milliseconds kFirstLook{1000};

  /// Create it when the first look is due. `named`: how errors name the job. `was_sent`: this program has sent it, and
  /// any transaction has committed.
  result_watch(job_id id, std::string named, bool was_sent);

  [[nodiscard]] clock::time_point next_look() const noexcept { return next_; }
  /// Whether to call `look` now. If it is due but has no turn, it is put off. Does not block.
  [[nodiscard]] bool take_turn();
  /// Returns the job if it has finished, although perhaps without a result. Throws not_found if no result can come any
  /// more. Ignores the broker's failures, which the wait itself reports.
  [[nodiscard]] std::optional<job_view> look(client& broker);

 private:
  [[nodiscard]] bool may_be_in_transaction(client& broker);
  void put_off();

  job_id id_;
  std::string named_;
  bool was_sent_;
  bool was_missing_ = false;                      // at the last look
  std::optional<std::set<std::string>> senders_;  // transactions that have been open since the job was first missed
  std::chrono::milliseconds pause_ = kFirstLook;
  clock::time_point next_ = clock::now();
};

/// The end of a timeout's text: where the program has waited, and what keeps the job from running, if that is known.
/// `task` and `queue` are those of the send, or empty. Does not throw what the client throws.
[[nodiscard]] std::string why_no_result(client& broker, const job_view& job, std::string task, std::string queue);

}  // namespace leveret::core
