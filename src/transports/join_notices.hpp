/// Lets notices that are stored together share messages, because a message costs more than a short notice in it.
#pragma once

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "message/message.hpp"
#include "message/packer.hpp"

namespace leveret::core {

/// Joins messages for the same queue up to kBatchBytes, under the id of the first one. A message with headers stays as
/// it is, because its signature would not fit another body.
[[nodiscard]] inline std::vector<message> join_notices(std::vector<message> notices) {
  std::stable_sort(notices.begin(), notices.end(), [](const auto& a, const auto& b) { return a.queue < b.queue; });
  std::vector<message> joined;
  for (auto next = notices.begin(); next != notices.end();) {
    message& first = joined.emplace_back(std::move(*next++));
    std::string more;
    const auto fits = [&](const message& m) {
      return m.queue == first.queue && m.headers.empty() && first.headers.empty() &&
             first.data.size() + more.size() + m.data.size() <= kBatchBytes;
    };
    for (; next != notices.end() && fits(*next); ++next) {
      more.append(next->data.view());
      first.jobs += next->jobs;
    }
    if (!more.empty()) first.data = body(more.insert(0, first.data.view()));
  }
  return joined;
}

}  // namespace leveret::core
