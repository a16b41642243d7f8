/// The progress of jobs on its way from handlers to the loop.
#pragma once

#include <map>
#include <mutex>
#include <string>
#include <string_view>
#include <utility>

namespace leveret::core {

/// Keeps the latest progress of each job until the loop sends it.
class progress_box {
 public:
  struct note {
    std::string reply;
    std::string body;
  };
  /// Returns true if the box was empty, so that the caller must make the loop read it soon. Any thread.
  bool put(std::string_view job_id, std::string_view reply, std::string_view body) {
    const std::lock_guard<std::mutex> lock(mutex_);
    const bool first = notes_.empty();
    notes_[std::string(job_id)] = {std::string(reply), std::string(body)};
    return first;
  }
  [[nodiscard]] std::map<std::string, note> take() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return std::exchange(notes_, {});
  }

 private:
  std::mutex mutex_;  // a leaf
  std::map<std::string, note> notes_;
};

}  // namespace leveret::core
