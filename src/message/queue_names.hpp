/// The meaning of queue names. Transports, workers and senders decide by the name alone, and all of them use these
/// functions.
///
/// | name | content |
/// | --- | --- |
/// | `mail` | jobs |
/// | `mail.dead` | dead jobs of `mail`: a queue on RabbitMQ, a list elsewhere |
/// | `mail.suspects` | messages of `mail` that may crash workers |
/// | `mail.ordered.0` to `mail.ordered.15` | jobs of `mail` with an ordering key (ordered.hpp) |
/// | `mail.ordered` | nothing: RabbitMQ uses it to count the consumers of the ordered queues |
/// | `mail.shard.1`, `mail.shard.2`, … | jobs of `mail`, spread over several queues (shards.hpp) |
/// | `mail.priority.high`, `mail.priority.low` | jobs of `mail` that start before or after the others |
/// | `mail.with-permit` | jobs of `mail` that wait for a permit of their limit, or have one |
/// | `mail.priority.high.with-permit` | the urgent ones among them |
/// | `mail.strict-order`, `mail.strict-order.suspects` | jobs of `mail` in strict order (turns.hpp), all their life |
/// | `mail.over-1mib`, `mail.priority.high.over-1mib`, … | the large messages of these queues (large.hpp) |
/// | `leveret.ended.shop` | notices of ended jobs, for the application `shop` |
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace leveret::core {

/// How early a job starts compared with other waiting jobs. Each level has its own queue next to the normal one, so
/// priorities work on every broker and with existing queues.
enum class job_priority : std::uint8_t { high, normal, low };
/// Workers find the queues of priorities, permits and large messages by a fact: the queue's name behind this prefix.
inline constexpr std::string_view kPriorityFact = "priority/";

/// The queue of native tasks that do not name one.
inline constexpr const char* kNativeQueue = "native";

inline constexpr std::uint32_t kOrderedShards = 16;
/// The maximum number of shards. Each shard costs the broker two queues (jobs and dead jobs), and each worker a
/// consumer.
inline constexpr std::uint32_t kMaxShards = 256;

/// The queue of notices that hears only of the jobs that name it, and not of their success. A notice costs as much as a
/// job, so this suits code that every worker of a site runs. The wire contract fixes its name.
inline constexpr std::string_view kFailureNotices = "leveret.ended.leveret-celery";
/// Whether the jobs of this queue are notices, which users did not send.
[[nodiscard]] constexpr bool is_notice_queue(std::string_view name) noexcept {
  constexpr std::string_view kStart = "leveret.ended.";
  return name.substr(0, kStart.size()) == kStart;
}

/// Throws std::invalid_argument if `name` is not a valid queue name: 1 to 128 bytes of letters, digits, '.', '_', '-'
/// and ':', without a reserved ending ('.dead', '.suspects', '.ordered').
void check_queue_name(const std::string& name);

/// Whether the name belongs to the dead jobs of a queue.
[[nodiscard]] bool is_dead_queue(std::string_view name) noexcept;
/// The queue for dead jobs. A queue of suspects shares it with its base queue.
[[nodiscard]] std::string dead_queue(std::string_view queue);
/// `mail` for `mail.dead`. Other names stay unchanged.
[[nodiscard]] std::string_view without_dead(std::string_view name) noexcept;

[[nodiscard]] std::string suspects_queue(std::string_view queue);
[[nodiscard]] bool is_suspects_queue(std::string_view queue) noexcept;
/// The queue's name as users know it: `mail` for `mail.suspects`, `mail.priority.high` and `mail.with-permit`. Other
/// names stay unchanged.
[[nodiscard]] std::string base_queue(std::string_view queue);
/// The queue for retries: `mail` for `mail.suspects` and `mail.with-permit`. Other names stay unchanged.
[[nodiscard]] std::string retry_queue(std::string_view queue);

/// The queue for jobs of `queue` with the priority "high", "normal" or "low". Throws std::invalid_argument for any
/// other word, and for an ordered queue.
[[nodiscard]] std::string priority_queue(std::string_view queue, std::string_view priority);
/// The same names without checks, to look for queues that need not exist.
[[nodiscard]] std::string high_queue(std::string_view queue);
[[nodiscard]] std::string low_queue(std::string_view queue);
/// The priority that belongs to a queue's name.
[[nodiscard]] job_priority priority_of(std::string_view queue) noexcept;
/// `mail` for `mail.priority.high`. Other names stay unchanged.
[[nodiscard]] std::string_view without_priority(std::string_view queue) noexcept;

[[nodiscard]] std::string permit_queue(std::string_view queue);
[[nodiscard]] std::string strict_queue(std::string_view queue);
/// Also true for its suspects.
[[nodiscard]] bool is_strict_queue(std::string_view queue) noexcept;
/// A `strict_queue` is one too.
[[nodiscard]] bool is_permit_queue(std::string_view queue) noexcept;
/// `mail` for `mail.with-permit` and `mail.strict-order`. Other names stay unchanged.
[[nodiscard]] std::string_view without_permit(std::string_view queue) noexcept;

/// Where the large messages of `queue` wait. All shards share one. Ordered queues and suspects keep their own, because
/// they are read one message at a time anyway.
[[nodiscard]] std::string large_queue(std::string_view queue);
[[nodiscard]] bool is_large_queue(std::string_view queue) noexcept;
/// `mail` for `mail.over-1mib`. Other names stay unchanged. The functions above read a name without that ending.
[[nodiscard]] std::string_view without_large(std::string_view queue) noexcept;
/// Whether a sender must store the fact by which workers find the queue.
[[nodiscard]] bool needs_fact(std::string_view queue) noexcept;

/// The ordered queue number `shard`, which is below kOrderedShards.
[[nodiscard]] std::string ordered_queue(std::string_view queue, std::uint32_t shard);
/// All 16 ordered queues.
[[nodiscard]] std::vector<std::string> ordered_queues(std::string_view queue);
/// Whether it is an ordered queue.
[[nodiscard]] bool is_ordered(std::string_view queue) noexcept;
/// The queue to which an ordered queue belongs. Other names stay unchanged.
[[nodiscard]] std::string_view unordered_queue(std::string_view queue) noexcept;
/// `mail.ordered.*`: the ordered queues of `mail` in notes and reports.
[[nodiscard]] std::string all_ordered(std::string_view queue);
/// `mail` for `mail.ordered.*`. Other names stay unchanged.
[[nodiscard]] std::string without_all_ordered(std::string_view queue);
/// `mail.ordered`: see the table above.
[[nodiscard]] std::string ordered_members_queue(std::string_view queue);
[[nodiscard]] bool is_ordered_members_queue(std::string_view name) noexcept;

/// The queue of a shard. Shard 0 is `queue` itself.
[[nodiscard]] std::string shard_queue(std::string_view queue, std::uint32_t shard);
/// Whether the name belongs to a shard other than shard 0. Clusters place these on different servers.
[[nodiscard]] bool is_shard(std::string_view queue) noexcept;
/// `mail` for `mail.shard.1`. Other names stay unchanged.
[[nodiscard]] std::string_view without_shard(std::string_view queue) noexcept;

}  // namespace leveret::core
