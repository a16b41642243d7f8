#include "message/queue_names.hpp"

#include <stdexcept>

#include "base/text.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kMaxQueueNameBytes = 128;
constexpr std::string_view kDead = ".dead";
constexpr std::string_view kSuspects = ".suspects";
constexpr std::string_view kOrdered = ".ordered";
constexpr std::string_view kOrderedInfix = ".ordered.";
constexpr std::string_view kAllOrdered = ".ordered.*";
constexpr std::string_view kShardInfix = ".shard.";
constexpr std::string_view kHigh = ".priority.high";
constexpr std::string_view kLow = ".priority.low";
constexpr std::string_view kWithPermit = ".with-permit";
constexpr std::string_view kStrict = ".strict-order";
constexpr std::string_view kLarge = ".over-1mib";

std::string_view without(std::string_view text, std::string_view end) noexcept {
  if (ends_with(text, end)) text.remove_suffix(end.size());
  return text;
}

std::string joined(std::string_view queue, std::string_view end) {
  std::string name(queue);
  name += end;
  return name;
}

/// The part of a name before `infix` and a number below `limit`, written as std::to_string writes it. Empty if the name
/// does not end like this.
std::string_view before_number(std::string_view name, std::string_view infix, std::uint32_t limit) noexcept {
  const std::size_t at = name.rfind(infix);
  if (at == std::string_view::npos || at == 0) return {};
  const std::string_view digits = name.substr(at + infix.size());
  const auto number = parse_number<std::uint32_t>(digits);
  const bool plain = digits.size() == 1 || (!digits.empty() && digits.front() != '0');
  return plain && number && *number < limit ? name.substr(0, at) : std::string_view{};
}

bool is_name_character(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '_' ||
         c == '-' || c == ':';
}

// For error messages: replaces control characters and non-ASCII bytes with \xNN, and cuts the text at the maximum
// length of a name.
std::string printable(std::string_view text) {
  constexpr std::string_view kDigits = "0123456789abcdef";
  std::string shown;
  for (const char c : text.substr(0, kMaxQueueNameBytes)) {
    const auto byte = static_cast<unsigned char>(c);
    if (byte >= 0x20 && byte < 0x7f) {
      shown += c;
    } else {
      shown += "\\x";
      shown += kDigits[byte >> 4];
      shown += kDigits[byte & 15];
    }
  }
  return shown;
}

}  // namespace

void check_queue_name(const std::string& name) {
  const auto refuse = [&name](const std::string& why) {
    throw std::invalid_argument("\"" + printable(name) + "\" is not a valid queue name: " + why);
  };
  if (name.empty()) refuse("it is empty; give 1 to 128 letters, digits, '.', '_', '-', ':'");
  if (name.size() > kMaxQueueNameBytes) {
    refuse("it has " + std::to_string(name.size()) + " bytes, at most 128 are allowed; shorten it");
  }
  for (std::size_t i = 0; i < name.size(); ++i) {
    if (!is_name_character(name[i])) {
      refuse("byte " + std::to_string(i + 1) + " is not allowed; use letters, digits, '.', '_', '-', ':'");
    }
  }
  for (const std::string_view reserved : {kDead, kSuspects, kOrdered}) {
    if (ends_with(name, reserved)) {
      refuse("names that end in '" + std::string(reserved) + "' are Leveret's own; take another ending");
    }
  }
}

bool is_dead_queue(std::string_view name) noexcept { return ends_with(name, kDead); }

std::string dead_queue(std::string_view queue) { return joined(base_queue(queue), kDead); }

std::string_view without_dead(std::string_view name) noexcept { return without(name, kDead); }

std::string suspects_queue(std::string_view queue) { return joined(queue, kSuspects); }

bool is_suspects_queue(std::string_view queue) noexcept { return ends_with(queue, kSuspects); }

std::string base_queue(std::string_view queue) {
  return std::string(without_priority(without_permit(without(queue, kSuspects))));
}

std::string retry_queue(std::string_view queue) { return std::string(without_permit(without(queue, kSuspects))); }

std::string priority_queue(std::string_view queue, std::string_view priority) {
  const bool high = priority == "high";
  if (!high && priority != "low" && priority != "normal") {
    throw std::invalid_argument("\"" + printable(priority) + R"(" is not a priority; use "high", "normal" or "low")");
  }
  if (priority == "normal") return std::string(queue);
  if (is_ordered(queue)) {
    throw std::invalid_argument("cannot give a job of \"" + std::string(unordered_queue(queue)) + "\" " +
                                std::string(priority) +
                                " priority: it has an ordering key, and jobs of a key run in the order of their sends; "
                                "leave out the key or the priority");
  }
  std::string name = joined(without_priority(queue), high ? kHigh : kLow);
  check_queue_name(name);
  return name;
}

std::string high_queue(std::string_view queue) { return joined(queue, kHigh); }

std::string low_queue(std::string_view queue) { return joined(queue, kLow); }

job_priority priority_of(std::string_view queue) noexcept {
  queue = without_permit(queue);
  return ends_with(queue, kHigh)  ? job_priority::high
         : ends_with(queue, kLow) ? job_priority::low
                                  : job_priority::normal;
}

std::string_view without_priority(std::string_view queue) noexcept {
  return without(without(without_large(queue), kHigh), kLow);
}

std::string permit_queue(std::string_view queue) { return joined(queue, kWithPermit); }

std::string strict_queue(std::string_view queue) { return joined(queue, kStrict); }

bool is_strict_queue(std::string_view queue) noexcept {
  return ends_with(without_large(without(queue, kSuspects)), kStrict);
}

bool is_permit_queue(std::string_view queue) noexcept { return without_permit(queue) != without_large(queue); }

std::string_view without_permit(std::string_view queue) noexcept {
  return without(without(without_large(queue), kWithPermit), kStrict);
}

std::string large_queue(std::string_view queue) {
  if (is_large_queue(queue) || is_ordered(queue) || ends_with(queue, kSuspects)) return std::string(queue);
  return joined(is_shard(queue) ? before_number(queue, kShardInfix, kMaxShards) : queue, kLarge);
}

bool is_large_queue(std::string_view queue) noexcept { return ends_with(queue, kLarge); }

std::string_view without_large(std::string_view queue) noexcept { return without(queue, kLarge); }

bool needs_fact(std::string_view queue) noexcept {
  return is_large_queue(queue) || ends_with(queue, kHigh) || ends_with(queue, kLow) || is_strict_queue(queue);
}

std::string ordered_queue(std::string_view queue, std::uint32_t shard) {
  return joined(queue, kOrderedInfix) + std::to_string(shard);
}

std::vector<std::string> ordered_queues(std::string_view queue) {
  std::vector<std::string> all;
  all.reserve(kOrderedShards);
  for (std::uint32_t shard = 0; shard < kOrderedShards; ++shard) all.push_back(ordered_queue(queue, shard));
  return all;
}

bool is_ordered(std::string_view queue) noexcept {
  return !before_number(queue, kOrderedInfix, kOrderedShards).empty();
}

std::string_view unordered_queue(std::string_view queue) noexcept {
  const std::string_view base = before_number(queue, kOrderedInfix, kOrderedShards);
  return base.empty() ? queue : base;
}

std::string all_ordered(std::string_view queue) { return joined(queue, kAllOrdered); }

std::string without_all_ordered(std::string_view queue) { return std::string(without(queue, kAllOrdered)); }

std::string ordered_members_queue(std::string_view queue) { return joined(queue, kOrdered); }

bool is_ordered_members_queue(std::string_view name) noexcept { return ends_with(name, kOrdered); }

std::string shard_queue(std::string_view queue, std::uint32_t shard) {
  return shard == 0 ? std::string(queue) : joined(queue, kShardInfix) + std::to_string(shard);
}

bool is_shard(std::string_view queue) noexcept {
  // Shard 0 is the queue itself, so no name ends in ".shard.0".
  return !before_number(queue, kShardInfix, kMaxShards).empty() && !ends_with(queue, ".0");
}

std::string_view without_shard(std::string_view queue) noexcept {
  return is_shard(queue) ? before_number(queue, kShardInfix, kMaxShards) : queue;
}

}  // namespace leveret::core
