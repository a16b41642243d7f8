/// A delivery whose lines run in child processes. Used on the loop only.
#pragma once

#include <chrono>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "pools/shared_state.hpp"
#include "pools/work.hpp"

namespace leveret::core {

class process_pool;

class process_work final : public work, public std::enable_shared_from_this<process_work> {
 public:
  process_work(delivery d, process_pool& pool, std::uint32_t lane, ended on_ended);

  [[nodiscard]] bool started() const noexcept override;
  [[nodiscard]] bool has_unstarted() const noexcept override;
  void stop_starting() override;
  void abandon_running() override;
  void release_thread() override;
  [[nodiscard]] std::vector<result_chunk> take_results() override;
  [[nodiscard]] std::vector<failed_line> take_failures() override;
  void apply_backoff(failed_line& failure) const override;
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t most) const override;
  [[nodiscard]] bool is_in_handler(bool defers) const override;
  [[nodiscard]] std::vector<std::uint32_t> unended() const override;
  [[nodiscard]] ended_lines take_ended() override;
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override {
    return lines() - failed_ - unstarted_.size() - forgotten().size() - ended_unstarted_;
  }
  [[nodiscard]] task_key ran_task() const noexcept override { return task_; }

 private:
  friend class process_pool;
  friend class backoff_requests;

  void fail(failed_line failure, std::string_view result_id, std::uint32_t result_line, std::string_view dead_reason,
            std::uint32_t attempts);
  /// One of its blocks does not belong to it any more. Notes the tasks that ran.
  void forget_block(const block_view& block) noexcept;
  /// The thread that it reserves is waiting.
  void thread_waits();
  [[nodiscard]] block_view view_at(block_key key) const;
  /// One of its blocks has ended. The last one ends the work.
  void close_block();
  void finish();
  /// Reads the outcomes that children have written, and returns the lines that have not ended by then.
  [[nodiscard]] std::vector<std::uint32_t> without_outcome();
  [[nodiscard]] std::vector<result_chunk> take_collected();

  process_pool& pool_;
  const std::uint32_t lane_;
  ended on_ended_;
  std::vector<block_key> placed_;  // its blocks in shared memory
  bool reserves_ = false;          // it is to hold a thread, and has not posted that it does
  std::uint32_t open_ = 0;         // blocks that are in shared memory or wait for a place there
  std::uint64_t failed_ = 0;
  task_key task_ = kNoTask;  // for all lines of blocks that were freed
  bool finished_ = false;
  result_collector results_;
  std::vector<failed_line> failures_;
  // By task and number of failures. Negative: the function has failed.
  std::map<std::pair<std::string, std::uint32_t>, std::chrono::milliseconds> backoffs_;
  std::set<std::string> kept_step_;                   // the ids of its jobs that have kept a new step
  std::vector<std::uint32_t>* read_lines_ = nullptr;  // during `take_ended`: gets the lines whose outcomes are read
};

}  // namespace leveret::core
