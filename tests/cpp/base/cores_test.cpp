/// The cores that a process can use, with control groups as the kernel shows them.
#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <map>
#include <string>

#include "base/system.hpp"
#include "cpp/support/folder.hpp"

namespace leveret::core::cores_test {
namespace {

std::uint32_t cores_with(const std::string& own, const std::map<std::string, std::string>& files) {
  const test::folder root;
  std::ofstream(root.file("own")) << own;
  for (const auto& [name, text] : files) {
    std::filesystem::create_directories(std::filesystem::path(root.file(name)).parent_path());
    std::ofstream(root.file(name)) << text << "\n";
  }
  return os::usable_cores(root.file("own"), root.path());
}

TEST(cores, a_quota_counts_rounded_up) {
  const std::uint32_t all = cores_with("", {});
  EXPECT_EQ(cores_with("0::/a\n", {{"a/cpu.max", "max 100000"}}), all);
  EXPECT_EQ(cores_with("0::/a\n", {{"a/cpu.max", "20000 100000"}}), 1U);
  EXPECT_EQ(cores_with("0::/a\n", {{"a/cpu.max", "100000 100000"}}), 1U);
  EXPECT_EQ(cores_with("0::/a\n", {{"a/cpu.max", "150000 100000"}}), std::min(all, 2U));
  EXPECT_EQ(cores_with("0::/a\n", {{"a/cpu.max", "900000000 1000"}}), all);
}

TEST(cores, the_quota_of_a_group_above_counts_too) {
  EXPECT_EQ(cores_with("0::/a/b\n", {{"a/b/cpu.max", "max 100000"}, {"a/cpu.max", "50000 100000"}}), 1U);
}

TEST(cores, a_container_may_see_its_own_group_as_the_top) {
  EXPECT_EQ(cores_with("0::/kubepods/pod1\n", {{"cpu.max", "50000 100000"}}), 1U);
}

TEST(cores, control_groups_of_version_1_have_quotas_too) {
  const std::string own = "3:cpuset:/b\n2:cpu,cpuacct:/a\n0::/\n";
  EXPECT_EQ(cores_with(own, {{"cpu/a/cpu.cfs_quota_us", "50000"}, {"cpu/a/cpu.cfs_period_us", "100000"}}), 1U);
  EXPECT_EQ(cores_with(own, {{"cpu/a/cpu.cfs_quota_us", "-1"}, {"cpu/a/cpu.cfs_period_us", "100000"}}),
            cores_with("", {}));
}

}  // namespace
}  // namespace leveret::core::cores_test
