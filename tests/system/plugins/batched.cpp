// Batch tasks. Each job's result tells the size of its call.
#include <chrono>
#include <cstdlib>
#include <exception>
#include <leveret/worker.hpp>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

namespace {

struct page {
  std::string tenant;
  int tokens = 0;
};

std::vector<leveret::or_error<std::string>> tag(const std::vector<std::string_view>& texts) {
  std::vector<leveret::or_error<std::string>> results;
  for (const std::string_view text : texts) {
    if (text == "throws") throw std::runtime_error("spoiled");
    if (text == "crashes") std::abort();
    if (text == "is left out") continue;
    if (text.empty()) {
      results.emplace_back(std::make_exception_ptr(leveret::rejected{"no text"}));
    } else {
      results.emplace_back(std::string(text) + " of " + std::to_string(texts.size()));
    }
  }
  return results;
}

}  // namespace

template <>
struct leveret::fields<page> {
  static constexpr auto list =
      std::make_tuple(leveret::field("tenant", &page::tenant), leveret::field("tokens", &page::tokens));
};

LEVERET_TASKS(tasks) {
  const std::chrono::seconds wait(1);
  tasks.add_batch("tag", leveret::batch(3).wait(wait), tag).max_retries(0);
  tasks.add_batch("drop", leveret::batch(3).wait(wait), [](const std::vector<int>& /*numbers*/) {});
  const auto count = [](leveret::context& /*call*/, const std::vector<page>& pages) {
    return std::vector<std::size_t>(pages.size(), pages.size());
  };
  tasks.add_batch("count", leveret::batch(3).wait(wait).group_by("tenant"), count)
      .limit(leveret::at_most(100).cost("tokens"));
}
