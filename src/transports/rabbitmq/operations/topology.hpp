/// What Leveret declares: queues for jobs, dead jobs and replies, and the levels for delayed messages.
///
/// Delays use L = 29 levels of 32 ms * 2^k. Level k has a topic exchange `leveret.delay.32ms.v2.k` and a queue with the
/// same name. Its messages expire after 32 ms * 2^k, and go to the exchange of level k-1 (from level 0 to
/// `leveret.delay.32ms.v2.out`). The routing key of a message contains its delay: L bits, highest first, separated by
/// dots, followed by the queue. The exchange of level k sends a key with a 1 in bit k to its queue, and a key with a 0
/// to the next exchange. The exchange `out` is bound to the queues with their exact keys. A message is published to the
/// exchange of its highest bit, and waits once for each bit that is set, without polling. The names contain the unit,
/// because a queue's arguments cannot be changed.
///
/// If the queue of a message is gone when the message is due, the alternate exchange of `out` sends it to the queue
/// `leveret.lost`. Otherwise such messages would stay in their level, and a few dozen of them would block it for all
/// queues.
#pragma once

#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include "message/message.hpp"
#include "transports/rabbitmq/amqp/wire.hpp"

namespace leveret::core::rabbitmq {

inline constexpr std::uint32_t kDelayLevels = 29;
inline constexpr std::int64_t kDelayUnit = 32;  ///< milliseconds
inline constexpr std::int64_t kDeliveryLimit = 1000;
/// A listing gets and returns messages, and each time counts as a delivery.
inline constexpr std::int64_t kDeadDeliveryLimit = 1'000'000;
inline constexpr const char* kDelayPrefix = "leveret.delay.32ms.v2.";
inline constexpr const char* kDelayOut = "leveret.delay.32ms.v2.out";
inline constexpr const char* kLost = "leveret.lost";  ///< a queue, and the exchange in front of it
/// The longest name of a queue: together with the bits of a delay, it must fit into a routing key.
inline constexpr std::size_t kMaxQueueName = 255 - 2 * kDelayLevels;
inline constexpr const char* kDeadType = "leveret.dead";
inline constexpr const char* kNdjson = "application/x-ndjson";
inline constexpr const char* kFillerType = "leveret.filler";  ///< see consumer_channel.hpp
inline constexpr const char* kResultsType = "leveret.results";
inline constexpr const char* kProgressHeader = "x-leveret-progress";  ///< in a message to a reply queue: the job's id
inline constexpr const char* kRunningPrefix = "leveret.running.";
/// In milliseconds: how long the queue keeps a message that its worker does not have, and how long it exists without a
/// worker.
inline constexpr std::int64_t kRunningKept = 10'000;
inline constexpr std::int64_t kRunningExpires = 3'600'000;
/// How long a worker may have a message, in milliseconds. RabbitMQ ignores it before 3.12.
inline constexpr std::int64_t kLongestJob = 30LL * 86'400'000;
inline constexpr const char* kConsumerTimeout = "x-consumer-timeout";
inline constexpr const char* kDisk = "leveret.disk";  ///< see acknowledger.cpp
inline constexpr const char* kLockPrefix = "leveret.lock.";
inline constexpr std::int64_t kLockExpires = 5'000;  ///< milliseconds for which an unused lock's queue stays
inline constexpr const char* kReplyPrefix = "leveret.reply.";
/// A reply queue that waits for its program for a shorter time than this is a classic one; see replies::make.
inline constexpr std::chrono::milliseconds kShortReply{120'000};
inline constexpr std::int64_t kReplyBytes = 1 << 30;  ///< beyond this, the oldest results are dropped

/// The queue for the running jobs of a worker from `queue` (running_rests.hpp).
[[nodiscard]] std::string running_queue(std::string_view queue, std::uint64_t worker);
/// The queue that is the lock of a dead queue (dead_lock.cpp).
[[nodiscard]] std::string lock_queue(std::string_view dead);
/// Whether it is a quorum queue that all programs share, and that never has a message.
[[nodiscard]] bool is_empty_queue(std::string_view queue);
/// Whether the queue has a dead queue, as queues for jobs do.
[[nodiscard]] bool has_dead_queue(std::string_view queue);
[[nodiscard]] std::string delay_name(std::uint32_t level);
/// Whether a routing key has room for a delay and this name.
[[nodiscard]] bool takes_delays(std::string_view queue);

/// The declaration of a queue, with the arguments for its kind.
class declaration {
 public:
  /// Only asks whether the queue exists.
  [[nodiscard]] static declaration passive(std::string queue) { return {kind::passive, std::move(queue), 0}; }
  /// Declares a queue for jobs, dead jobs or replies, depending on its name.
  [[nodiscard]] static declaration full(std::string queue, std::int64_t reply_expires_ms);
  /// A queue for jobs that was created without `kLongestJob`.
  [[nodiscard]] static declaration untimed(std::string queue) { return {kind::untimed, std::move(queue), 0}; }
  [[nodiscard]] static declaration level(std::uint32_t level);
  [[nodiscard]] static declaration lock(std::string queue) { return {kind::lock, std::move(queue), 0}; }

  /// Valid as long as this object, and until the next call.
  [[nodiscard]] amqp_queue_declare_t* method();

 private:
  enum class kind { passive, work, untimed, empty, dead, reply, level, running, lock };
  declaration(kind k, std::string queue, std::int64_t number) : kind_(k), queue_(std::move(queue)), number_(number) {}

  kind kind_;
  std::string queue_;
  std::int64_t number_;  // reply queue: when it expires; level: its number
  std::string target_;   // for dead-lettering
  table arguments_;
  amqp_queue_declare_t method_{};
};

/// The level to which a delay of `units` is published: its highest bit. `units` must be above 0.
[[nodiscard]] std::uint32_t highest_level(std::uint32_t units);
[[nodiscard]] std::string delay_key(std::uint32_t units, std::string_view queue);
/// The key with which kDelayOut sends messages to `queue`, whatever their delay was. It is exact, because with
/// `#.queue` a queue `b` would also get the messages for `a.b`.
[[nodiscard]] std::string destination_pattern(std::string_view queue);
/// The pattern with which the exchange of `level` sends messages on: with the bit set to its queue, otherwise to the
/// next exchange.
[[nodiscard]] std::string level_pattern(std::uint32_t level, bool set);

}  // namespace leveret::core::rabbitmq
