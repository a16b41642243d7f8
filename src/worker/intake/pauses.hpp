/// The paused queues: the facts `pause/QUEUE`, whose JSON has the end of the pause (`until`, in milliseconds since
/// 1970, or null). Also reads the queues of priorities and of tasks, and the requests for stacks, which are facts too.
/// Used on the loop only.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "transports/transport.hpp"

namespace leveret::core {

inline constexpr std::string_view kPauseFact = "pause/";
/// Followed by a name that the asking program has chosen. The value of a request is a job's id. The worker that runs
/// the job stores an answer with the same name, and the program removes both.
inline constexpr std::string_view kStackRequestFact = "stack/request/";
inline constexpr std::string_view kStackAnswerFact = "stack/answer/";
/// Followed by `QUEUE/APPLICATION`. The value is a JSON array of the tasks that have ever declared the queue.
inline constexpr std::string_view kDeclaredFact = "declared/";
/// Followed by `UNTIL/NUMBER`, so that the removal of one hold never removes a later one. The value is a rate's gate.
inline constexpr std::string_view kHoldFact = "hold/";
[[nodiscard]] std::string hold_fact(const std::string& gate, unix_ms until);
/// Among the paused queues, this stands for all.
inline constexpr const char* kEveryQueue = "*";

class pauses {
 public:
  /// `on_change` gets the paused queues whenever they change.
  pauses(transport& t, loop& l, std::function<void(const std::set<std::string>&)> on_change)
      : transport_(t), loop_(l), on_change_(std::move(on_change)) {}

  /// `tell` gets the queues of high and low priority that senders have stored as facts (kPriorityFact), whenever they
  /// change.
  void on_priorities(std::function<void(std::set<std::string>)> tell) { tell_priorities_ = std::move(tell); }
  /// `tell` gets the name and the job of each new request for a stack.
  void on_stack_request(std::function<void(const std::string&, const std::string&)> tell) {
    tell_request_ = std::move(tell);
  }
  /// `tell` gets the gate and the end of each new hold of a rate.
  void on_hold(std::function<void(const std::string&, unix_ms)> tell) { tell_hold_ = std::move(tell); }

  /// Reads the facts once. `then` gets the failure, if any; then the earlier facts stay valid.
  void look(std::function<void(maybe_failure)> then);
  /// Reads the facts again after every `pause`, until `stop`.
  void follow(std::chrono::milliseconds pause);
  /// Pauses all queues until a later look succeeds and the transport has nothing left to connect to or to read. For a
  /// worker that could not read the pauses or the cancellations.
  void hold();
  void stop() noexcept { stopped_ = true; }

  /// The facts of kDeclaredFact, without that prefix. Nullopt until the facts have been read.
  [[nodiscard]] const std::optional<std::map<std::string, std::string>>& declared() const noexcept { return declared_; }
  /// Whether there is a fact whose name starts with `prefix`.
  [[nodiscard]] bool has_fact(std::string_view prefix) const;
  /// When this worker last learned that jobs were erased (python/leveret/_admin/actions/erasing.py). 0: never.
  [[nodiscard]] unix_ms erased_at() const noexcept { return erased_at_; }
  /// When that erase was made, by the clock of its program. 0: never.
  [[nodiscard]] unix_ms last_erase() const noexcept;

 private:
  void take(const changed_facts& found);
  void apply();

  transport& transport_;
  loop& loop_;
  const std::function<void(const std::set<std::string>&)> on_change_;
  std::int64_t revision_ = 0;
  std::set<std::string, std::less<>> names_;           // of all facts
  std::map<std::string, std::optional<unix_ms>> all_;  // by queue: when the pause ends
  std::set<std::string> paused_;
  std::optional<std::map<std::string, std::string>> declared_;
  std::function<void(std::set<std::string>)> tell_priorities_;
  std::function<void(const std::string&, const std::string&)> tell_request_;
  std::function<void(const std::string&, unix_ms)> tell_hold_;
  std::string erasure_;
  unix_ms erased_at_ = 0;
  std::uint64_t timers_ = 0;
  bool held_ = false;
  bool stopped_ = false;
};

}  // namespace leveret::core
