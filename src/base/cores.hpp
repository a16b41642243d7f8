/// How many cores this process can keep busy.
#pragma once

#include <cstdint>
#include <string>

namespace leveret::core {

/// The cores on which it may run (its affinity, which a cpuset limits too), or the CPU quota of its control group,
/// rounded up, if that is less. At least 1. `own` names its control groups, which are mounted below `root`.
[[nodiscard]] std::uint32_t usable_cores(const std::string& own = "/proc/self/cgroup",
                                         const std::string& root = "/sys/fs/cgroup");

}  // namespace leveret::core
