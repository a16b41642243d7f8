/// For RabbitMQ with a store: decides for which messages a client waives the push of results, and when a wait looks
/// into the store. docs/adr/0066-pushes-for-senders-that-wait.md has the reasons. The client of a database looks in the
/// same way until it watches its address.
#pragma once

#include <chrono>
#include <cstddef>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// Not thread-safe.
class store_looks {
 public:
  using clock = std::chrono::steady_clock;

  /// A message whose results are wanted.
  struct entry {
    bool is_waived = false;
    bool is_asked = false;            ///< the store has not answered yet
    clock::time_point awaited{};      ///< when the first wait began
    clock::time_point looked{};       ///< at the last look or push
    std::vector<std::size_t> seen{};  ///< the hashes of its chunks
    std::size_t bytes = 0;            ///< of those chunks

    /// Notes a chunk, and returns whether it is new.
    bool add(const result_chunk& chunk);
  };

  /// One pass of a wait through its messages, in the order in which their results are expected.
  class pass {
   public:
    explicit pass(store_looks& of) : of_(of), waived_(of.waits), pushed_(of.waits) {}
    /// Whether to ask the store for the next message now. Then the caller resets `is_asked` after the answer.
    [[nodiscard]] bool take_turn(entry& message);
    [[nodiscard]] clock::time_point next_pass() const;

   private:
    store_looks& of_;
    const clock::time_point now_ = clock::now();
    clock::time_point next_ = clock::time_point::max();
    clock::rep waived_;  // how many messages of that kind come before the next one
    clock::rep pushed_;
    std::size_t asked_ = 0;
  };

  /// Whether the next message needs no push.
  [[nodiscard]] bool waive();
  /// Whether to look up a result that has just been pushed, and to set `has_workers_store` if it is there.
  [[nodiscard]] bool take_turn_to_compare();

  /// Until this is known, nothing is waived: a worker may have another store.
  bool has_workers_store = false;
  clock::rep waits = 0;       ///< threads that wait
  clock::time_point found{};  ///< when a look last found something new

 private:
  /// Each message for which the program waits earns so many pushes. A push costs about as much as a few looks.
  static constexpr std::size_t kPushesForAWait = 8;

  std::size_t pushes_ = kPushesForAWait;
  clock::time_point compares_at_{};
};

}  // namespace leveret::core
