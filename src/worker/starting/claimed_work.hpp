/// A message whose single job has an idempotency key until it starts. The key is released after a thread has become
/// free for the job, and before its handler begins. If the key were released at the delivery, waiting jobs would have
/// none. If it were released after the handler begins, a send could find a job that has already read outdated data.
///
/// So the pool first gets an empty line in the job's place. The thread that takes it waits while the key is released,
/// and then runs the job. A job that must not start twice is marked as begun in the same way.
///
/// Other jobs must run while the store of keys is down. So the thread waits for a second at most, and after a failure
/// the job waits for a second and reserves a thread again.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "base/loop.hpp"
#include "pools/pool.hpp"

namespace leveret::core {

/// What became of the request to release a key: the job may start; the worker has lost the delivery, or must return it;
/// or the request must be repeated.
enum class key_answer : std::uint8_t { start, give_back, again };

class claimed_work final : public work, public std::enable_shared_from_this<claimed_work> {
 public:
  using key_release = std::function<void(std::function<void(key_answer)> then)>;

  using job_start = std::function<std::shared_ptr<work>(delivery, ended)>;

  /// The pool and the loop must outlive the work. `start` runs the job instead of pool::run_reserved, if it is set.
  [[nodiscard]] static std::shared_ptr<claimed_work> run(delivery d, pool& p, loop& l, key_release key, ended on_ended,
                                                         job_start start = {});
  /// Called by `run`.
  claimed_work(delivery d, pool& p, loop& l, key_release key, ended on_ended);

  /// For a job that would lose its place in an order if it went back with its mark. Once that mark is on its way, the
  /// job runs although the worker winds down.
  void keep_place() noexcept { keeps_place_ = true; }

  [[nodiscard]] bool started() const noexcept override;
  [[nodiscard]] bool has_unstarted() const noexcept override;
  void stop_starting() override;
  void wind_down() override;
  void abandon_running() override;

  [[nodiscard]] std::vector<result_chunk> take_results() override;
  [[nodiscard]] std::vector<failed_line> take_failures() override;
  [[nodiscard]] std::vector<std::uint32_t> unended() const override;
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t most) const override;
  [[nodiscard]] bool is_in_handler(bool defers) const override { return job_ && job_->is_in_handler(defers); }
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override;

 private:
  void wait_for_thread();
  void has_thread(const std::shared_ptr<work>& place);
  void on_answer(key_answer answer);
  void run_job();
  void give_back();
  void finish();

  pool& pool_;
  loop& loop_;
  const key_release release_key_;
  const ended on_ended_;
  job_start start_;
  std::shared_ptr<work> place_;  // the line that reserves a thread
  std::shared_ptr<work> job_;    // kept after its end
  loop::timer_id patience_ = 0;  // ends the thread's wait
  bool asked_ = false;           // `place_` has reported its thread
  bool has_thread_ = false;
  bool keeps_place_ = false;
  bool winds_down_ = false;  // and has let the job go on
  bool stop_ = false;
  bool ended_ = false;
};

}  // namespace leveret::core
