/// Decides which priority goes first at each start: the highest one. In ten starts, one belongs to normal and one to
/// low jobs, so that none of them waits forever.
#pragma once

#include <array>
#include <cstdint>

#include "message/queue_names.hpp"

namespace leveret::core {

/// Each thread has one, or several threads share one under a lock.
class priority_order {
 public:
  priority_order() = default;
  explicit priority_order(std::uint32_t starts) noexcept : starts_(starts) {}

  /// For the next start: the priorities in the order in which to look for a job.
  [[nodiscard]] const std::array<job_priority, 3>& now() const noexcept {
    using order = std::array<job_priority, 3>;
    static constexpr order kUsual{job_priority::high, job_priority::normal, job_priority::low};
    static constexpr order kNormalFirst{job_priority::normal, job_priority::high, job_priority::low};
    static constexpr order kLowFirst{job_priority::low, job_priority::normal, job_priority::high};
    return starts_ == 4 ? kNormalFirst : starts_ == 9 ? kLowFirst : kUsual;
  }
  void started() noexcept { starts_ = (starts_ + 1) % 10; }

 private:
  std::uint32_t starts_ = 0;
};

}  // namespace leveret::core
