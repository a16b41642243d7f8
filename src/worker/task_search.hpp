/// Tells whether a message may have jobs of some tasks, much faster than decoding them.
#pragma once

#include <algorithm>
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

namespace leveret::core {

class task_search {
 public:
  void add(const std::string& task, std::string_view default_task) {
    quoted_names_.push_back('"' + task + '"');
    const bool may_be_escaped = task.find_first_of("/\"\\") != std::string::npos;
    must_decode_ = must_decode_ || may_be_escaped || task == default_task || quoted_names_.size() > kMaxSearchedNames;
  }

  /// False if none of these lines is a job of one of the tasks.
  [[nodiscard]] bool may_be_in(std::string_view lines) const {
    const auto has = [lines](std::string_view part) {
      return ::memmem(lines.data(), lines.size(), part.data(), part.size()) != nullptr;
    };
    return must_decode_ || std::any_of(quoted_names_.begin(), quoted_names_.end(), has) || has("\\u");
  }

 private:
  /// With more tasks than this, searching a message for each name takes longer than decoding it.
  static constexpr std::size_t kMaxSearchedNames = 16;

  std::vector<std::string> quoted_names_;
  bool must_decode_ = false;  // a task's name may not be in the text of its jobs
};

}  // namespace leveret::core
