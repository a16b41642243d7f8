/// Bounds the progress that waits in a transport. A job has one report under way, and only its latest one waits for
/// that.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <unordered_map>
#include <utility>

#include "base/loop.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// Thread-safe. Declare it after the members that `send` uses.
class progress_outbox {
 public:
  /// While so many jobs have a report under way, those of other jobs fail.
  static constexpr std::size_t kMaxJobs = 10'000;
  /// It is called under a lock, so it only adds to a queue.
  using sender = std::function<void(report, transport::done)>;

  progress_outbox(loop& l, sender send) : loop_(l) { state_->send = std::move(send); }
  ~progress_outbox() { flush(); }
  progress_outbox(const progress_outbox&) = delete;
  progress_outbox& operator=(const progress_outbox&) = delete;

  /// A report that a later one replaces counts as published.
  void add(report r, transport::done then) {
    const std::lock_guard lock(state_->mutex);
    if (const auto job = state_->jobs.find(r.id); job != state_->jobs.end()) {
      const auto replaced = std::exchange(job->second, waiting{std::move(r), std::move(then)});
      if (replaced) loop_.post([then = replaced->then] { then(std::nullopt); });
    } else if (state_->jobs.size() < kMaxJobs) {
      start(state_, {std::move(r), std::move(then)});
    } else {
      loop_.post([then = std::move(then)] {
        then(failure{errc::broker_unavailable, "cannot report progress: that of " + std::to_string(kMaxJobs) +
                                                   " other jobs waits for the broker; check its load"});
      });
    }
  }
  /// Sends all that waits: before the transport reads progress, and before it closes.
  void flush() {
    const std::lock_guard lock(state_->mutex);
    for (auto& [id, latest] : state_->jobs) {
      if (auto next = std::exchange(latest, std::nullopt)) state_->send(std::move(next->what), std::move(next->then));
    }
  }

 private:
  struct waiting {
    report what;
    transport::done then;
  };
  /// Shared, because an answer may come after the transport was destroyed.
  struct state {
    std::mutex mutex;
    sender send;
    std::unordered_map<std::string, std::optional<waiting>> jobs;
  };

  static void start(const std::shared_ptr<state>& s, waiting next) {
    const std::string& id = s->jobs.try_emplace(next.what.id).first->first;
    s->send(std::move(next.what), [s, id, then = std::move(next.then)](const maybe_failure& why) {
      {
        const std::lock_guard lock(s->mutex);
        if (auto latest = std::move(s->jobs.extract(id).mapped())) start(s, std::move(*latest));
      }
      then(why);
    });
  }

  loop& loop_;
  const std::shared_ptr<state> state_ = std::make_shared<state>();
};

}  // namespace leveret::core
