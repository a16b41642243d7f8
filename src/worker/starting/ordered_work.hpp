/// A message of an ordered queue, whose lines run one after another. Each line is passed to the pool as a message of
/// its own, under the job's explicit id, when the previous one has ended. So any pool keeps the order, and handles
/// crashes, limits and attempts without a thread as usual. Used on the loop only, like every work.
#pragma once

#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "base/loop.hpp"
#include "pools/pool.hpp"

namespace leveret::core {

class ordered_work final : public work, public std::enable_shared_from_this<ordered_work> {
 public:
  /// Starts the first line. The pool, the loop and the returner must outlive the work.
  [[nodiscard]] static std::shared_ptr<ordered_work> run(delivery d, pool& p, loop& l, line_returner& returner,
                                                         ended on_ended);
  /// Called by `run`.
  ordered_work(delivery d, pool& p, loop& l, line_returner& returner, ended on_ended);

  [[nodiscard]] bool started() const noexcept override;
  [[nodiscard]] bool has_unstarted() const noexcept override;
  void stop_starting() override;
  void wind_down() override;
  void stop_waiting() override;
  void abandon_running() override;

  [[nodiscard]] std::vector<result_chunk> take_results() override;
  [[nodiscard]] std::vector<failed_line> take_failures() override { return std::exchange(failures_, {}); }
  [[nodiscard]] std::vector<std::uint32_t> unended() const override;
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t most) const override;
  [[nodiscard]] bool is_in_handler(bool defers) const override { return current_ && current_->is_in_handler(defers); }
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override;

 private:
  void start_next();
  [[nodiscard]] bool refuse(const line_returner::returned& line);
  void line_ended(const std::shared_ptr<work>& line);
  void give_back_from(std::uint32_t first);
  void finish();

  pool& pool_;
  loop& loop_;
  line_returner& returner_;
  const ended on_ended_;
  std::uint32_t next_ = 0;         // the running line, or lines()
  std::shared_ptr<work> current_;  // that line; null after the end
  bool stop_ = false;
  bool ended_ = false;
  std::uint64_t succeeded_ = 0;  // in earlier lines
  std::vector<result_chunk> results_;
  std::vector<failed_line> failures_;
};

}  // namespace leveret::core
