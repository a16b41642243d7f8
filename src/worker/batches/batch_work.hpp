/// A delivery whose jobs belong to batch tasks. They run in calls, together with the jobs of other deliveries. Used on
/// the loop only.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "base/loop.hpp"
#include "handlers/call_line.hpp"
#include "pools/work.hpp"

namespace leveret::core {

class batch_collector;

class batch_work final : public work, public std::enable_shared_from_this<batch_work> {
 public:
  /// Where a line is.
  struct line_place {
    const registered_task* task = nullptr;
    std::string group;           ///< its key in the collector
    std::uint64_t number = 0;    ///< its place there, in the order of arrival
    std::shared_ptr<work> call;  ///< in the pool; null while it is collected, and after its end
    bool has_ended = false;
  };

  /// The collector and the loop must outlive its end.
  batch_work(delivery d, batch_collector& collector, loop& l, ended on_ended);

  [[nodiscard]] line_place& place_of(std::uint32_t line) { return places_[line]; }
  void end(std::uint32_t line, const job_identity& who, job_outcome outcome);

  [[nodiscard]] bool started() const noexcept override;
  /// Collected jobs count only if the worker has more than its next calls need. So it does not give those away.
  [[nodiscard]] bool has_unstarted() const noexcept override;
  void stop_starting() override { withdraw(false); }
  void abandon_running() override { withdraw(true); }
  [[nodiscard]] std::vector<std::uint32_t> unended() const override;
  [[nodiscard]] std::vector<result_chunk> take_results() override;
  [[nodiscard]] std::vector<failed_line> take_failures() override { return std::exchange(failures_, {}); }
  [[nodiscard]] task_key ran_task() const noexcept override { return task_; }
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t most) const override;
  [[nodiscard]] bool is_in_handler(bool defers) const override;
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override { return succeeded_; }

 private:
  void withdraw(bool also_running);
  void close(line_place& place);

  batch_collector& collector_;
  loop& loop_;
  const ended on_ended_;
  std::vector<line_place> places_;
  std::uint32_t open_;
  std::uint64_t succeeded_ = 0;
  task_key task_ = kNoTask;  // of the lines that ran
  result_collector results_;
  std::vector<failed_line> failures_;
};

}  // namespace leveret::core
