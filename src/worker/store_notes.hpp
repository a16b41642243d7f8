/// What a broker cannot change in a stored message is noted in the store next to it: which jobs have left the message,
/// and that a job which may start only once has begun. When a message comes back, this class reads its notes and the
/// results of its jobs, so that no finished job runs again (docs/adr/0063-checkpoints.md). On every broker it
/// also asks whether a job has kept a new step, before crashes count against it. Used on the loop only.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "worker/settler.hpp"

namespace leveret::core {

/// The ids of these lines, as `store_notes::note_ended` takes them.
[[nodiscard]] std::string ids_of(const work& w, const std::vector<std::uint32_t>& lines, line_returner& returner);

class store_notes {
 public:
  using go_on_with = std::function<void(consumed_queue&, delivery&&, bool forgiven)>;
  /// `go_on` gets each checked delivery that has jobs left, and the answer of `forgive_crashes`. If its job may start
  /// only once and has not begun, it has no returns any more. `on_checked` follows each round of checks.
  store_notes(tracker_context& context, settler& settlements, go_on_with go_on, std::function<void()> on_checked)
      : c_(context), settler_(settlements), go_on_(std::move(go_on)), on_checked_(std::move(on_checked)) {}

  /// Notes that these jobs have left the message. If that fails, they may run again after a crash.
  void note_ended(const message& m, std::string ids);
  /// Notes that the only job of `d` begins. The answer is false if a copy of the message has done so before.
  void note_begin(const delivery& d, const transport::reply<bool>& then);
  /// Adds a note to the plan that names the retry of such a job. If `m` comes back all the same, either the job is dead
  /// or its retry runs, never both.
  void note_retry(planned& plan, const message& m) const;

  /// Returns true if the delivery has come back, and is being checked.
  bool check(consumed_queue& queue, delivery& d);
  /// Returns true if the delivery was being checked.
  bool on_lost(delivery_token token);
  [[nodiscard]] bool idle() const noexcept { return waiting_.empty() && checking_.empty(); }

 private:
  struct returned {
    consumed_queue* queue = nullptr;
    delivery what;
    bool lost = false;
    bool begun = false;
    bool retry_has_begun = false;
    bool keeps_permits = false;
    std::string parked{};       ///< the ids of its jobs that have gone into the store
    std::uint64_t entries = 0;  ///< of its steps, if they were read
  };
  /// The answers for `checking_`.
  struct answers {
    std::size_t open = 1;
    maybe_failure why;
    std::vector<result_chunk> chunks;
    std::vector<report> workers;
    bool knows_workers = false;
  };

  void check_waiting();
  void read_parked(returned& one, const std::shared_ptr<answers>& all, std::string from);
  void prevent_retry(returned& one, const std::shared_ptr<answers>& all);
  void on_answer(const std::shared_ptr<answers>& all, const maybe_failure& why);
  void decide(returned&& one, const answers& all);

  tracker_context& c_;
  settler& settler_;
  const go_on_with go_on_;
  const std::function<void()> on_checked_;
  std::vector<returned> waiting_;
  std::vector<returned> checking_;
  std::string mark_;  ///< with a token, the value of this worker's notes of begins
};

}  // namespace leveret::core
