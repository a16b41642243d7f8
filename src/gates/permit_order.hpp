/// Which priority gets a gate's next permit: as `priority_order`, but one whose message did not fit stays first.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <utility>

#include "message/priority_order.hpp"

namespace leveret::core {

struct permit_order {
  std::uint32_t starts = 0;  ///< from 0 to 9
  std::optional<job_priority> stays_first = {};

  [[nodiscard]] std::array<job_priority, 3> now() const {
    std::array<job_priority, 3> all = priority_order(starts).now();
    if (stays_first == all[2]) std::swap(all[1], all[2]);
    if (stays_first == all[1]) std::swap(all[0], all[1]);
    return all;
  }
  void started() noexcept { *this = {(starts + 1) % 10}; }
};

}  // namespace leveret::core
