#include "transports/rabbitmq/operations/topology.hpp"

#include <algorithm>
#include <cstdio>
#include <cstring>

#include "base/text.hpp"
#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {

std::string running_queue(std::string_view queue, std::uint64_t worker) {
  char id[17];
  std::snprintf(id, sizeof id, "%016llx", static_cast<unsigned long long>(worker));
  return std::string(kRunningPrefix).append(id).append(".").append(queue);
}

std::string lock_queue(std::string_view dead) { return std::string(kLockPrefix).append(without_dead(dead)); }

bool is_empty_queue(std::string_view queue) { return is_ordered_members_queue(queue) || queue == kDisk; }

bool has_dead_queue(std::string_view queue) {
  return !is_dead_queue(queue) && !is_empty_queue(queue) && !begins_with(queue, kReplyPrefix) &&
         !begins_with(queue, kRunningPrefix);
}

std::string delay_name(std::uint32_t level) { return kDelayPrefix + std::to_string(level); }

bool takes_delays(std::string_view queue) {
  return queue.size() <= kMaxQueueName && queue.find_first_of("*#") == std::string_view::npos;
}

declaration declaration::full(std::string queue, std::int64_t reply_expires_ms) {
  const kind k = begins_with(queue, kRunningPrefix) ? kind::running
                 : is_dead_queue(queue)             ? kind::dead
                 : begins_with(queue, kReplyPrefix) ? kind::reply
                 : is_empty_queue(queue)            ? kind::empty
                                                    : kind::work;
  return {k, std::move(queue), reply_expires_ms};
}

declaration declaration::level(std::uint32_t level) { return {kind::level, delay_name(level), level}; }

amqp_queue_declare_t* declaration::method() {
  method_ = {};
  method_.queue = as_bytes(queue_);
  arguments_ = {};
  if (kind_ == kind::passive) {
    method_.passive = 1;
    return &method_;
  }
  method_.durable = 1;
  const bool classic = kind_ == kind::lock || (kind_ == kind::reply && number_ <= kShortReply.count());
  arguments_.text("x-queue-type", classic ? "classic" : "quorum");
  switch (kind_) {
    case kind::passive:
    case kind::empty:
      break;
    case kind::lock:
      arguments_.integer("x-expires", kLockExpires);
      break;
    case kind::dead:
      arguments_.integer("x-delivery-limit", kDeadDeliveryLimit);
      break;
    case kind::reply:
      if (number_ > kShortReply.count()) arguments_.integer("x-delivery-limit", kDeadDeliveryLimit);
      arguments_.integer("x-expires", number_).integer("x-max-length-bytes", kReplyBytes);
      break;
    case kind::work:
      arguments_.integer(kConsumerTimeout, kLongestJob);
      [[fallthrough]];
    case kind::untimed:
      target_ = dead_queue(queue_);
      arguments_.integer("x-delivery-limit", kDeliveryLimit)
          .text("x-dead-letter-exchange", "")
          .text("x-dead-letter-routing-key", target_)
          .text("x-dead-letter-strategy", "at-least-once")
          .text("x-overflow", "reject-publish");
      if (is_ordered(queue_)) arguments_.boolean("x-single-active-consumer", true);
      // Otherwise, all shards would be led by the server to which the first sender is connected.
      if (is_shard(queue_)) arguments_.text("x-queue-leader-locator", "balanced");
      break;
    case kind::running:
      target_ = queue_.substr(std::min(queue_.find('.', std::strlen(kRunningPrefix)), queue_.size() - 1) + 1);
      arguments_.integer("x-message-ttl", kRunningKept)
          .integer("x-expires", kRunningExpires)
          .integer(kConsumerTimeout, kLongestJob)
          .text("x-dead-letter-exchange", "")
          .text("x-dead-letter-routing-key", target_)
          .text("x-dead-letter-strategy", "at-least-once")
          .text("x-overflow", "reject-publish");
      break;
    case kind::level:
      target_ = number_ == 0 ? kDelayOut : delay_name(static_cast<std::uint32_t>(number_ - 1));
      arguments_.integer("x-message-ttl", kDelayUnit << number_)
          .text("x-dead-letter-exchange", target_)
          .text("x-dead-letter-strategy", "at-least-once")
          .text("x-overflow", "reject-publish");
      break;
  }
  method_.arguments = arguments_.raw();
  return &method_;
}

std::uint32_t highest_level(std::uint32_t units) {
  std::uint32_t level = 0;
  while ((units >> (level + 1)) != 0) ++level;
  return level;
}

std::string delay_key(std::uint32_t units, std::string_view queue) {
  std::string key;
  key.reserve(std::size_t{2} * kDelayLevels + queue.size());
  for (std::uint32_t level = kDelayLevels; level-- > 0;) {
    key += (units >> level & 1) != 0 ? '1' : '0';
    key += '.';
  }
  return key.append(queue);
}

std::string destination_pattern(std::string_view queue) {
  std::string key;
  for (std::uint32_t level = 0; level < kDelayLevels; ++level) key += "*.";
  return key.append(queue);
}

std::string level_pattern(std::uint32_t level, bool set) {
  std::string key;
  for (std::uint32_t above = level + 1; above < kDelayLevels; ++above) key += "*.";
  return key + (set ? "1.#" : "0.#");
}

}  // namespace leveret::core::rabbitmq
