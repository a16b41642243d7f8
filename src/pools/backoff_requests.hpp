/// Finds the delay of a job whose process has died, if its task's backoff is a function. Only a child can call that.
///
/// The job's line counts as running until a child has answered. If none does, the worker's backoff applies.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/loop.hpp"
#include "handlers/attempt.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

class process_pool;

/// Part of process_pool. Used on its loop.
class backoff_requests {
 public:
  explicit backoff_requests(process_pool& pool) : pool_(pool) {}

  /// Takes over a line that was charged, and ends it later. Returns false if its outcome needs no answer.
  [[nodiscard]] bool take(packed_line line, const line_returner::charged& charged);
  /// The lines that it has taken over, and not ended.
  [[nodiscard]] std::vector<packed_line> lines() const;
  /// Reads an answer, ends lines, and asks the next question.
  void check();

 private:
  struct waiting_line {
    packed_line line = 0;
    failed_line failure;
    std::string result_id;
    std::uint32_t result_line = 0;
    std::set<std::uint32_t> counts;  ///< of failures, without an answer yet; a call of a batch task may have several
    loop::clock::time_point until;
    std::uint32_t unanswered = 0;
  };

  /// Returns whether the line need not wait any more.
  [[nodiscard]] bool advance(waiting_line& first);
  void ask(const waiting_line& first);

  process_pool& pool_;
  std::deque<waiting_line> waiting_;
  std::uint32_t child_ = 0;  // the one that was asked last
  std::optional<loop::clock::time_point> asked_;
  std::uint64_t questions_ = 0;
};

}  // namespace leveret::core
