// The main function of the test programs. `core_tests coalescer_test` runs only the tests of coalescer_test.cpp.
#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <iostream>
#include <string>

#include "cpp/support/program.hpp"
#include "cpp/support/puppet.hpp"

namespace {

/// Filters out the tests of other files, in addition to the caller's filter. Returns false if the file has no test.
bool keep_only(const std::string& file) {
  std::string filter = GTEST_FLAG_GET(filter);
  if (filter.find('-') == std::string::npos) filter += '-';
  bool found = false;
  const testing::UnitTest& all = *testing::UnitTest::GetInstance();
  for (int s = 0; s < all.total_test_suite_count(); ++s) {
    const testing::TestSuite& suite = *all.GetTestSuite(s);
    for (int t = 0; t < suite.total_test_count(); ++t) {
      const testing::TestInfo& test = *suite.GetTestInfo(t);
      if (std::filesystem::path(test.file()).stem() == file) {
        found = true;
      } else {
        filter.append(":").append(suite.name()).append(".").append(test.name());
      }
    }
  }
  GTEST_FLAG_SET(filter, filter);
  return found;
}

class crash_listener final : public testing::EmptyTestEventListener {
  void OnTestEnd(const testing::TestInfo&) override { leveret::testing_support::rabbitmq_node::check_shared(); }
};

}  // namespace

int main(int argc, char** argv) {
  if (const auto code = leveret::test::run_puppet(argc, argv)) return *code;
  const std::string file = argc > 1 && argv[1][0] != '-' ? argv[1] : "";
  // A report in a directory is named after the program, which several of CTest's tests share.
  const char* name = std::getenv("LEVERET_TEST_REPORT");
  if (const std::string report = GTEST_FLAG_GET(output); name != nullptr && !report.empty() && report.back() == '/') {
    GTEST_FLAG_SET(output, report + name + ".xml");
  }
  testing::InitGoogleTest(&argc, argv);
  if (!file.empty() && !keep_only(file)) {
    std::cerr << "cannot run the tests of " << file << ".cpp: this program has none of them\n";
    return 2;
  }
  testing::UnitTest::GetInstance()->listeners().Append(new crash_listener);  // which owns it
  return RUN_ALL_TESTS();
}
