/// Finds the end of a burst: the worker's queues are empty, and nothing runs. Used on the loop only.
#pragma once

#include <cstdint>
#include <functional>
#include <utility>

#include "worker/intake/consumed_queues.hpp"
#include "worker/limits/limited_jobs.hpp"
#include "worker/settler.hpp"

namespace leveret::core {

class burst_end {
 public:
  /// `idle` tells whether the worker has no delivery.
  burst_end(tracker_context& context, const consumed_queues& queues, const settler& settlements, limited_jobs& limited,
            std::function<bool()> idle)
      : c_(context), queues_(queues), settler_(settlements), limited_(limited), idle_(std::move(idle)) {}

  void when_empty(std::function<void()> then) { when_empty_ = std::move(then); }
  /// `look` is called before the end. It checks for new queues, and then calls its argument.
  void before_empty(std::function<void(std::function<void()>)> look) { look_last_ = std::move(look); }
  void on_delivery() noexcept { ++deliveries_; }
  /// Call it whenever the worker may have become idle.
  void check_soon();

 private:
  void check();
  void check_queues();
  void end();

  tracker_context& c_;
  const consumed_queues& queues_;
  const settler& settler_;
  limited_jobs& limited_;
  const std::function<bool()> idle_;
  bool checking_ = false;  ///< until the check is answered
  std::uint64_t deliveries_ = 0;
  std::uint64_t deliveries_at_check_ = UINT64_MAX;
  std::function<void()> when_empty_;
  std::function<void(std::function<void()>)> look_last_;
};

}  // namespace leveret::core
