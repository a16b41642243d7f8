/// A delivery while its lines run, as the loop sees it. Pools create it. Only they know how lines are taken, and where
/// outcomes are kept.
///
/// It ends exactly once: `on_ended` is posted to the loop when every line has ended, was returned, or was taken away.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "handlers/attempt.hpp"
#include "message/message.hpp"
#include "pools/result_collector.hpp"

namespace leveret::core {

/// The outcomes of the lines that have ended since the last call, and the lines that have not ended, at one moment.
struct ended_lines {
  std::vector<result_chunk> results;
  std::vector<failed_line> failures;
  std::vector<std::uint32_t> unended;
};

/// Call all functions on the loop, unless stated otherwise.
class work {
 public:
  using ended = std::function<void(const std::shared_ptr<work>&)>;

  work(const work&) = delete;
  work& operator=(const work&) = delete;
  virtual ~work() = default;

  /// Any thread.
  [[nodiscard]] const delivery& what() const noexcept { return delivery_; }
  /// The delivery to settle: that of `what`, or a later one of the same message that has taken its place.
  [[nodiscard]] delivery_token token() const noexcept { return token_; }
  void continue_as(delivery_token token) noexcept { token_ = token; }
  /// Any thread.
  [[nodiscard]] bool wants_results() const noexcept { return wants_results_; }
  /// At least 1. A message without lines counts as one empty line, which the codec refuses, so that it becomes a dead
  /// record. Any thread.
  [[nodiscard]] std::uint32_t lines() const noexcept { return static_cast<std::uint32_t>(offsets_.size() - 1); }
  /// Any thread.
  [[nodiscard]] std::string_view line(std::uint32_t index) const noexcept {
    return {delivery_.msg.data.data() + offsets_[index], offsets_[index + 1] - 1 - offsets_[index]};
  }

  [[nodiscard]] virtual bool started() const noexcept = 0;
  [[nodiscard]] virtual bool has_unstarted() const noexcept = 0;
  /// Stops starting lines. Adds those that will never start to `unstarted()`. It may end the work.
  virtual void stop_starting() = 0;
  /// The worker is about to stop. Stops starting lines, unless the message can only continue as a whole.
  virtual void wind_down() { stop_starting(); }
  /// As stop_starting, but an ordered message goes on if one of its lines is running.
  virtual void stop_waiting() { stop_starting(); }
  /// Takes the running lines away from their threads, and drops their outcomes. Adds them to `unstarted()`. Includes
  /// stop_starting. Ends the work.
  virtual void abandon_running() = 0;
  /// For a work of `pool::reserve`: its thread goes on, or does not wait when it comes. Idempotent.
  virtual void release_thread() {}
  /// The indexes of returned lines. Sorted after the work has ended.
  [[nodiscard]] const std::vector<std::uint32_t>& unstarted() const noexcept { return unstarted_; }
  /// The lines that run or will start, sorted. Some of them may have just ended.
  [[nodiscard]] virtual std::vector<std::uint32_t> unended() const = 0;
  /// Each line that is not in `unstarted()` either has its outcome here or in an earlier answer, or is `unended`.
  [[nodiscard]] virtual ended_lines take_ended() { return {take_results(), take_failures(), unended()}; }
  /// Lines of `unstarted()` have ended without a thread, and only those in `left` remain.
  void end_unstarted(std::vector<std::uint32_t> left) {
    ended_unstarted_ += unstarted_.size() - left.size();
    unstarted_ = std::move(left);
  }
  /// The lines in `unstarted()` do not belong to this work any more.
  void forget_unstarted() {
    forgotten_.insert(forgotten_.end(), unstarted_.begin(), unstarted_.end());
    unstarted_.clear();
  }
  [[nodiscard]] const std::vector<std::uint32_t>& forgotten() const noexcept { return forgotten_; }
  /// Lines of a task that did not succeed were settled before the end.
  void note_settled(task_key task, std::uint64_t lines) { settled_.emplace_back(task, lines); }
  [[nodiscard]] const std::vector<std::pair<task_key, std::uint64_t>>& settled() const noexcept { return settled_; }

  /// The results since the last call.
  [[nodiscard]] virtual std::vector<result_chunk> take_results() = 0;
  /// The failures since the last call.
  [[nodiscard]] virtual std::vector<failed_line> take_failures() = 0;
  /// Gives a retry after the death of a process the delay of its task's backoff function, if the pool has found one.
  virtual void apply_backoff(failed_line& /*failure*/) const {}
  /// After the end: the task of all lines that ran, or kSeveralTasks if the lines must be read again to find out.
  [[nodiscard]] virtual task_key ran_task() const noexcept { return kSeveralTasks; }
  /// The running lines, at most `most`, for reports.
  [[nodiscard]] virtual std::vector<std::uint32_t> running_lines(std::size_t most) const = 0;
  /// Whether the handler of a running line has begun. If its task `defers`, a thread only prepares it, and it may then
  /// wait for its event loop.
  [[nodiscard]] virtual bool is_in_handler(bool /*defers*/) const { return !running_lines(1).empty(); }
  /// How many lines have succeeded so far.
  [[nodiscard]] virtual std::uint64_t succeeded_lines() const noexcept = 0;

 protected:
  explicit work(delivery d)
      : delivery_(std::move(d)),
        token_(delivery_.token),
        wants_results_(view_of(delivery_.msg).wants_results),
        offsets_(split_lines(delivery_.msg.data.view())) {
    if (offsets_.size() < 2) offsets_ = {0, 1};
  }
  [[nodiscard]] const std::vector<std::uint32_t>& offsets() const noexcept { return offsets_; }

  std::vector<std::uint32_t> unstarted_;
  std::size_t ended_unstarted_ = 0;

 private:
  const delivery delivery_;
  delivery_token token_;
  const bool wants_results_;
  std::vector<std::uint32_t> offsets_;
  std::vector<std::uint32_t> forgotten_;
  std::vector<std::pair<task_key, std::uint64_t>> settled_;
};

}  // namespace leveret::core
