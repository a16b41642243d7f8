/// The stream from a child to the worker process: outcomes of lines and, once, its tasks. The writers' rings contain
/// events. Each has its length (32 bits) and its fields. Texts have a length and bytes, and numbers are in native byte
/// order.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "handlers/attempt.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

struct outcome_event {
  enum class kind : std::uint8_t { result = 1, failure = 2, task = 3, fact = 4, progress = 5, steps = 6, stack = 7 };

  kind what = kind::result;
  packed_line line = 0;        ///< the line to which it belongs
  std::string_view result_id;  ///< result: empty if it belongs to the line's own message; other news: the job's id
  std::uint32_t result_line = 0;
  std::string_view json;  ///< a result or progress; steps: the gate; stack: its text
  unix_ms started = 0;    ///< of a result's attempt
  failed_line failure;
  std::string_view dead_reason;  ///< progress: the reply address; steps: the message's id
  std::uint32_t attempts = 0;
  bool answered = false;  ///< stack: whether `handler_context::stack_of` had an answer
};

/// A task as a child describes it.
struct described_task {
  std::string name;
  std::string queue;
  std::int32_t max_retries = -1;
  std::int64_t hard_limit_ms = 0;
  std::string signature;
  std::string source;
};

/// What a child reports about itself before it is ready.
struct child_description {
  std::vector<described_task> tasks;
  std::map<std::string, std::string> facts;
};

/// Writes events to a ring. One thread at a time.
class outcome_writer {
 public:
  /// `news`: an event that wakes the worker process.
  outcome_writer(const shared_state& state, std::uint32_t writer, int news)
      : state_(state), writer_(writer), news_(news) {}

  void result(packed_line line, const job_identity& who, std::string_view json, unix_ms started);
  void failure(packed_line line, const job_identity& who, const failed_line& failed, std::string_view dead_reason,
               std::uint32_t attempts);
  void progress(std::string_view job_id, std::string_view reply, std::string_view body);
  void steps(std::string_view message_id, std::string_view job_id, std::string_view gate);
  void stack(std::string_view job_id, const std::optional<std::string>& found);
  void task(const described_task& t);
  void fact(std::string_view name, std::string_view value);
  /// Wakes the worker process.
  void notify() const noexcept;

 private:
  void begin(outcome_event::kind what);
  template <class T>
  void number(T value) {
    buffer_.append(reinterpret_cast<const char*>(&value), sizeof value);
  }
  void text(std::string_view bytes);
  /// Blocks while the ring is full, until the worker process has read from it.
  void send();

  const shared_state& state_;
  std::uint32_t writer_;
  int news_;
  std::string buffer_;
};

/// Reads events from a ring, in the worker process.
class outcome_reader {
 public:
  /// Calls `then` with each complete outcome, whose views are valid until `then` returns. Adds everything else to
  /// `said`.
  template <class Then>
  void read(const shared_state& state, std::uint32_t writer, Then&& then, child_description& said) {
    take(state, writer);
    std::size_t at = 0;
    std::string_view bytes;
    outcome_event r;  // `parse` sets all fields of an event's kind
    while (next(at, bytes)) {
      if (parse(bytes, r, said)) then(r);
    }
    kept_.erase(0, at);
    if (at > kSmallBytes) kept_.shrink_to_fit();
  }
  /// The writer's process has ended. Drops an incomplete event.
  void reset(const shared_state& state, std::uint32_t writer) noexcept;

 private:
  void take(const shared_state& state, std::uint32_t writer);
  [[nodiscard]] bool next(std::size_t& at, std::string_view& event) const noexcept;
  /// Returns true for an outcome. Otherwise adds the event to `said`.
  static bool parse(std::string_view event, outcome_event& out, child_description& said);

  std::string kept_;  // the beginning of an incomplete event
};

}  // namespace leveret::core
