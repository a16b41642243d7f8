/// Keeps the progress of jobs in the store next to a broker, which alone would only push it to their senders.
#pragma once

#include <chrono>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

/// Use it on the loop. It is shared, because the loop may get an answer after the store was destroyed.
class store_progress : public std::enable_shared_from_this<store_progress> {
 public:
  explicit store_progress(parts::result_store& store) : store_(&store) {}

  /// Each write is a commit, so a report must ask for it.
  [[nodiscard]] static bool is_wanted(const report& r) {
    return r.kind == kReportProgress && r.body.rfind(R"({"keep":)", 0) == 0;
  }
  [[nodiscard]] static std::string key_of(const std::string& job) { return "progress of " + job; }

  /// An empty body removes it. A job has one request under way, so a slow store gets only its latest body.
  void set(const std::string& job, std::string body, transport::done then) {
    const auto [found, is_new] = writes_.try_emplace(job);
    found->second.body = std::move(body);
    if (then) found->second.waiting.push_back(std::move(then));
    if (is_new) write(job, {});
  }
  void close() { store_ = nullptr; }

 private:
  struct wanted {
    std::string body;
    std::vector<transport::done> waiting;
  };

  void write(const std::string& job, std::string expected) {
    if (store_ == nullptr) return finish(job, failure{errc::closed, "cannot store progress: the store is closed"});
    store_->exchange({key_of(job), std::move(expected), writes_.at(job).body, std::chrono::hours(24)},
                     [self = shared_from_this(), job](std::string found, const maybe_failure& why) {
                       if (why || found == self->writes_.at(job).body) return self->finish(job, why);
                       self->write(job, std::move(found));
                     });
  }
  void finish(const std::string& job, const maybe_failure& why) {
    const auto ended = writes_.extract(job);
    for (const transport::done& then : ended.mapped().waiting) then(why);
  }

  parts::result_store* store_;
  std::map<std::string, wanted> writes_;
};

}  // namespace leveret::core
