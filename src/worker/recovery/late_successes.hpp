/// Stores the success of a job that must not start twice, although this worker has lost its delivery
/// (docs/adr/0096-workers-that-only-seem-dead.md). Needs a database, or a SQL store. Used on the loop only.
///
/// | the job's message | what happens |
/// | --- | --- |
/// | comes back to this worker | it is settled as usual |
/// | has gone to another worker, and the job is dead as crashed | the job is marked as done, with its result |
/// | is still on its way | this class looks again |
///
/// A job that an operator has replayed, dropped or erased has no such dead record any more, so nothing changes.
#pragma once

#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "worker/settler.hpp"

namespace leveret::core {

class late_successes {
 public:
  late_successes(tracker_context& context, settler& settlements, std::function<void()> on_answered)
      : c_(context), settler_(settlements), on_answered_(std::move(on_answered)) {}

  /// Whether the work of `a`, which has ended, is such a success.
  [[nodiscard]] bool applies(const held_delivery& a) const;
  /// For a settlement with `succeeded_once`. `is_stored`: the transport has said so.
  void keep(pending_settlement&& p, bool is_stored);
  /// Returns true if `d` is the message of a kept success, and settles it.
  bool resume(const consumed_queue& queue, const delivery& d);
  [[nodiscard]] bool idle() const noexcept { return calls_ == 0; }

 private:
  struct success {
    pending_settlement pending;  ///< empty once it is resumed
    std::string job;
    bool is_stored = false;
    std::chrono::milliseconds pause{125};
  };
  using success_ptr = std::shared_ptr<success>;

  void look(const success_ptr& s);
  void look_later(const success_ptr& s, std::chrono::milliseconds pause);
  void on_found(const success_ptr& s, const found_messages& found);
  void mark_as_done(const success_ptr& s, const browse_entry& dead);
  void store_rest(const success& s);
  void forget(const success_ptr& s);
  void end_call();

  tracker_context& c_;
  settler& settler_;
  const std::function<void()> on_answered_;
  std::vector<success_ptr> kept_;
  std::size_t calls_ = 0;  ///< without an answer
};

}  // namespace leveret::core
