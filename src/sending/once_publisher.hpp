/// Publishes many jobs with idempotency keys, each in its own message, with many messages on their way at a time.
/// Also jobs in strict order: one transaction stores many of them, and the next waits for it, so that a key has no gap.
#pragma once

#include <cstdint>
#include <memory>
#include <string_view>
#include <vector>

#include "sending/client.hpp"

namespace leveret::core {

/// Only one thread may use a once_batch. Its client must outlive it.
class once_batch {
 public:
  explicit once_batch(client& to);
  once_batch(const once_batch&) = delete;
  once_batch& operator=(const once_batch&) = delete;
  /// Waits for messages that are on their way.
  ~once_batch();

  /// Sends one line with its newline, and the claim of `e`. May block while too many messages are on their way. After a
  /// job has failed, it throws what `finish` throws, and sends nothing more. Throws unsupported if the broker cannot
  /// store keys.
  void add(const envelope& e, std::string_view line);
  /// Waits for all answers. Throws broker_unavailable, publish_refused, publish_unknown, closed.
  void finish();

  /// What was accepted when no message is on its way any more: the messages of all jobs up to the first one that was
  /// not accepted, in the order added. For a job that already existed, its message.
  struct result {
    std::vector<published> messages;
    std::uint64_t accepted_behind = 0;    ///< accepted jobs behind the first one that was not accepted
    std::vector<std::size_t> duplicates;  ///< the places of the jobs that already existed
  };
  [[nodiscard]] result accepted() const;

 private:
  struct shared_state;

  void wait_for_at_most(std::uint64_t on_their_way) const;
  void throw_first_failure() const;
  void add_in_order(const envelope& e, std::string_view line);
  void publish_in_order();

  client& to_;
  std::shared_ptr<shared_state> shared_;
  std::vector<message> in_order_;          // of one queue, and not published yet
  std::vector<std::string> in_order_ids_;  // as `published` has them
  std::size_t in_order_bytes_ = 0;
};

}  // namespace leveret::core
