/// The numbers of messages and consumers of a queue, as known to its leader.
///
/// If the leader of a quorum queue does not answer the broker's channel within 250 ms, the broker answers 0 messages
/// and 0 consumers, without any sign that this is made up (seen with 3.10.8; `rabbit_quorum_queue:stat`). A short
/// moment of high load is enough. So if zeros took that long, the question is repeated, until they come sooner, or
/// hardly later than the way to the broker and back takes. That way is measured with requests that concern no queue.
/// Times are measured from question to answer, so a program that reads its socket late asks once more than necessary.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "transports/rabbitmq/amqp/connection.hpp"

namespace leveret::core::rabbitmq {

struct queue_counts {
  std::uint64_t messages = 0;  ///< ready ones
  std::uint64_t consumers = 0;

  /// Only a queue that runs can give such an answer.
  [[nodiscard]] bool any() const noexcept { return messages != 0 || consumers != 0; }
};

/// The counts in the answer to a declaration. They are 0 unless it is `done`.
[[nodiscard]] queue_counts counts_of(const call_result& declared);

/// Sends a method on the caller's channel. Replies come in order.
using ask_broker = std::function<void(amqp_method_number_t id, void* method, on_reply then)>;
/// The counts are 0 unless the result is `done`.
using on_counts = std::function<void(const call_result&, queue_counts)>;

/// Asks until the leader has answered, or until `ask` reports another outcome. The caller limits the time.
void ask_counts(const ask_broker& ask, const std::string& queue, on_counts then);

}  // namespace leveret::core::rabbitmq
