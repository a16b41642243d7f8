/// The outcomes of jobs that were sent without waiting, for an event loop. The core's threads add them, and the loop
/// reads them when the file descriptor becomes readable. So no thread of the core needs the GIL.
#pragma once

#include <cstdint>
#include <exception>
#include <memory>
#include <mutex>
#include <vector>

#include "bindings.hpp"
#include "sending/client.hpp"

namespace leveret::bindings {

/// The place of a sent job. Its message has 0 jobs if nothing was stored because the job already exists.
[[nodiscard]] core::published place_of(const core::sent_job& sent);
/// The job's line in that message. It is negative if nothing was stored, because an earlier job has the key or the id.
[[nodiscard]] std::int64_t line_of(const core::sent_job& sent);

class sent_queue {
 public:
  struct answer {
    std::uint64_t ticket = 0;
    core::sent_job job;
    std::exception_ptr failed;
  };
  /// The part that outlives the Python object while answers are outstanding.
  class content {
   public:
    content();  // throws std::system_error
    ~content();
    content(const content&) = delete;
    content& operator=(const content&) = delete;
    void put(answer a);
    [[nodiscard]] std::vector<answer> take();
    [[nodiscard]] int file() const noexcept { return file_; }

   private:
    int file_;
    std::mutex mutex_;  // a leaf
    std::vector<answer> answers_;
  };

  [[nodiscard]] const std::shared_ptr<content>& shared() const noexcept { return content_; }

 private:
  std::shared_ptr<content> content_ = std::make_shared<content>();
};

}  // namespace leveret::bindings
