// The part of system.hpp that counts cores.
#include <sched.h>

#include <algorithm>
#include <array>
#include <fstream>
#include <thread>

#include "base/system.hpp"

namespace leveret::core::os {
namespace {

/// The quota of one group, in cores. No quota is "max" in version 2 of control groups, and -1 in version 1.
std::int64_t quota_in(const std::string& folder) {
  std::int64_t quota = 0;
  std::int64_t period = 0;
  if (!(std::ifstream(folder + "/cpu.max") >> quota >> period)) {
    std::ifstream(folder + "/cpu.cfs_quota_us") >> quota;
    std::ifstream(folder + "/cpu.cfs_period_us") >> period;
  }
  return quota > 0 && period > 0 ? (quota - 1) / period + 1 : INT64_MAX;
}

}  // namespace

std::uint32_t allowed_cores() noexcept {
  std::array<cpu_set_t, 8> cores{};  // Linux supports 8,192 cores, and one set has room for 1,024
  if (sched_getaffinity(0, sizeof cores, cores.data()) != 0) return std::max(std::thread::hardware_concurrency(), 1U);
  return static_cast<std::uint32_t>(CPU_COUNT_S(sizeof cores, cores.data()));
}

std::uint32_t usable_cores(const std::string& own, const std::string& root) {
  std::int64_t cores = allowed_cores();
  const std::string top = root.empty() ? "/sys/fs/cgroup" : root;
  std::ifstream groups(own.empty() ? "/proc/self/cgroup" : own);
  // Each line is NUMBER:CONTROLLERS:GROUP. Version 2 names no controllers.
  for (std::string number, controllers, group;
       std::getline(groups, number, ':') && std::getline(groups, controllers, ':') && std::getline(groups, group);) {
    if (!controllers.empty() && ("," + controllers + ",").find(",cpu,") == std::string::npos) continue;
    const std::string mount = controllers.empty() ? top : top + "/cpu";
    // The groups above limit it too. A container may see the host's name of its group, and the group itself as the top.
    cores = std::min(cores, quota_in(mount));
    for (; group.size() > 1 && group.front() == '/'; group.resize(group.rfind('/'))) {
      cores = std::min(cores, quota_in(mount + group));
    }
  }
  return static_cast<std::uint32_t>(std::max<std::int64_t>(cores, 1));
}

}  // namespace leveret::core::os
