/// The queues that another version of the application has declared. Jobs that are left there keep their permits, their
/// unique keys and their schedules, so they would stop the task's new jobs too. Used on the loop only.
///
/// Each worker notes the queues that its tasks declare (kDeclaredFact). It also reads a queue that was noted for one of
/// its tasks, while no running worker declares it or was told to read it. It leaves a queue alone that another
/// application has noted too, because that one's workers may only be restarting.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "worker/intake/pauses.hpp"
#include "worker/tracker.hpp"
#include "worker/worker.hpp"

namespace leveret::core {

class former_queues {
 public:
  former_queues(transport& t, loop& l, log_sink& log, const pauses& facts, tracker& decisions)
      : broker_(t), loop_(l), log_(log), facts_(facts), decisions_(decisions) {}

  /// Call it first. With `has_given_queues`, the worker takes over only the ordered jobs of those queues.
  void declare(const worker_options& options, const registry& tasks, bool has_given_queues);
  /// Stores the missing notes, and decides which former queues the worker reads.
  void look(const std::function<void()>& then);
  /// Looks now and from time to time, until `stop`.
  void follow();
  void stop() noexcept { stopped_ = true; }
  [[nodiscard]] const std::set<std::string>& read() const noexcept { return read_; }

 private:
  using notes = std::map<std::string, std::string>;

  void note(const notes& noted);
  /// The application's queues that this worker neither declares nor was given, and whether it may read them.
  [[nodiscard]] std::map<std::string, bool> candidates(const notes& noted) const;
  void decide(const std::map<std::string, bool>& queues, const std::vector<report>& workers);
  void warn_if_jobs_wait(const std::string& queue);
  void warn_if_overtaken(const std::string& queue);

  transport& broker_;
  loop& loop_;
  log_sink& log_;
  const pauses& facts_;
  tracker& decisions_;
  std::string application_;
  std::map<std::string, std::set<std::string>> declared_;  // the tasks by queue
  std::set<std::string> tasks_;
  std::set<std::string> own_;  // what it reads anyway
  std::set<std::string> read_;
  std::set<std::string> silent_;  // queues of which it has warned, or that do not exist
  std::map<std::string, bool> candidates_;
  loop::clock::time_point looked_;
  loop::clock::time_point rollout_ends_;
  bool has_given_queues_ = false;
  bool is_settled_ = false;  // it waits for no other worker to go
  bool has_failed_ = false;
  bool stopped_ = false;
};

}  // namespace leveret::core
