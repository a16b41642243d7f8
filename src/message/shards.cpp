#include "message/shards.hpp"

#include <stdexcept>

#include "base/text.hpp"

namespace leveret::core {

std::uint32_t shards_said(const message& m) noexcept {
  const std::string* const text = m.find_header(kHeaderShards);
  if (text == nullptr) return 1;
  const std::uint32_t shards = parse_number<std::uint32_t>(*text).value_or(0);
  return shards >= 1 && shards <= kMaxShards ? shards : 1;
}

void check_shards(const std::string& queue, std::uint32_t shards) {
  if (shards < 1 || shards > kMaxShards) {
    throw std::invalid_argument("a queue has 1 to " + std::to_string(kMaxShards) + " shards, \"" + queue +
                                "\" can't have " + std::to_string(shards));
  }
  check_queue_name(shard_queue(queue, shards - 1));
}

std::uint32_t shard_chooser::take(const std::string& queue, std::uint32_t shards) {
  const std::lock_guard<std::mutex> lock(mutex_);
  spread_queue& q = queues_[queue];
  if (q.unanswered.size() < shards) q.unanswered.resize(shards);
  std::uint32_t chosen = q.next % shards;
  for (std::uint32_t i = 1; i < shards && q.unanswered[chosen] > 0; ++i) {
    const std::uint32_t other = (q.next + i) % shards;
    if (q.unanswered[other] < q.unanswered[chosen]) chosen = other;
  }
  q.next = (chosen + 1) % shards;
  ++q.unanswered[chosen];
  return chosen;
}

void shard_chooser::answered(const std::string& queue, std::uint32_t shard) {
  const std::lock_guard<std::mutex> lock(mutex_);
  --queues_.at(queue).unanswered.at(shard);
}

}  // namespace leveret::core
