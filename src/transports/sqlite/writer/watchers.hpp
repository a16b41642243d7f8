/// Reads new results and cancellations for the programs that watch them.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <string>

#include "transports/sqlite/writer/open_file.hpp"

namespace leveret::core::sqlite {

class watchers {
 public:
  explicit watchers(open_file& file) : file_(file) { kick_->at = &file.here; }

  void watch(watch_op& op);
  void unwatch(const std::string& reply);
  void watch_cancelled(watch_cancelled_op& op);
  void close();

  /// Only workers watch for cancelled jobs.
  [[nodiscard]] bool is_of_worker() const noexcept { return on_cancelled_ != nullptr; }
  [[nodiscard]] std::uint64_t interest() const;
  void note_rings(std::uint64_t rung);
  void look_for_cancelled() noexcept { maybe_cancelled_ = true; }
  void serve_cancelled();
  void serve_results();

 private:
  struct watcher {
    std::shared_ptr<std::function<void(result_chunk)>> on_result;
    std::int64_t cursor = 0;
    bool maybe = true;                             // there may be new results
    std::shared_ptr<std::atomic<bool>> in_flight;  // the loop has not taken the last batch yet
  };
  // Lets tasks on the loop wake the thread, even after it has ended.
  struct kick {
    std::mutex mutex;
    seat* at = nullptr;
    void ring() {
      const std::lock_guard lock(mutex);
      if (at != nullptr) at->ring_self();
    }
  };

  open_file& file_;
  std::shared_ptr<kick> kick_ = std::make_shared<kick>();
  std::map<std::string, watcher> watchers_;
  std::map<std::string, std::int64_t> watched_;  // how far the results of an address were read that is not watched any
                                                 // more, so that no result comes twice
  std::function<void(cancelled_job)> on_cancelled_;
  std::int64_t cancelled_cursor_ = 0;
  bool maybe_cancelled_ = false;
};

}  // namespace leveret::core::sqlite
