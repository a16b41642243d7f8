#include "worker/reporting/causes.hpp"

#include <algorithm>
#include <iterator>
#include <utility>

namespace leveret::core {
namespace {

constexpr std::size_t kCauseBytes = 200;
constexpr std::size_t kExampleBytes = 300;
constexpr std::string_view kBeforeCodes[] = {"status",   "code",     "errno",     "error",   "signal",
                                             "answered", "returned", "responded", "response"};

bool is_decimal(char c) { return c >= '0' && c <= '9'; }
char lowered(char c) { return c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c; }
bool is_of_word(char c) { return is_decimal(c) || c == '-' || (lowered(c) >= 'a' && lowered(c) <= 'z'); }

bool is_code(std::string_view word, std::string_view before) {
  if (word.size() > 3 || !std::all_of(word.begin(), word.end(), is_decimal)) return false;
  std::string lower(before);
  std::transform(lower.begin(), lower.end(), lower.begin(), lowered);
  return lower.compare(0, 4, "http") == 0 ||
         std::find(std::begin(kBeforeCodes), std::end(kBeforeCodes), lower) != std::end(kBeforeCodes);
}

}  // namespace

std::string_view first_line(std::string_view error, std::size_t bytes) {
  error = error.substr(0, error.find('\n'));
  if (error.size() <= bytes) return error;
  while (bytes > 0 && (static_cast<unsigned char>(error[bytes]) & 0xC0U) == 0x80U) --bytes;
  return error.substr(0, bytes);
}

std::string cause_of(std::string_view error) {
  const std::string_view line = error.substr(0, error.find('\n'));
  const std::string_view first = line.substr(0, line.find(' '));
  const std::size_t type_ends = !first.empty() && first.back() == ':' ? first.size() : 0;
  std::string cause;
  std::string_view before;
  for (std::size_t at = 0; at < line.size() && cause.size() <= kCauseBytes;) {
    std::size_t end = at;
    while (end < line.size() && is_of_word(line[end])) ++end;
    if (end == at) {
      cause += line[at++];
      continue;
    }
    const std::string_view word = line.substr(at, end - at);
    const bool stays = at < type_ends || std::none_of(word.begin(), word.end(), is_decimal) || is_code(word, before);
    cause += stays ? word : "#";
    before = word;
    at = end;
  }
  cause.resize(first_line(cause, kCauseBytes).size());
  return cause;
}

void causes::count(const failed_line& line, std::string_view queue, unix_ms now) {
  std::string cause = cause_of(line.error);
  const auto known = std::find_if(all_.begin(), all_.end(),
                                  [&](const counted& one) { return one.cause == cause && one.task == line.task; });
  counted* const found = known != all_.end() ? &*known : room_for(line.task, now);
  if (found == nullptr) return;
  if (found->count++ == 0) {
    found->task = line.task;
    found->cause = std::move(cause);
    found->first = now;
  }
  found->time = now;
  found->error = first_line(line.error, kExampleBytes);
  found->job = line.id;
  found->queue = queue;
}

causes::counted* causes::room_for(const std::string& task, unix_ms now) {
  const auto own = std::count_if(all_.begin(), all_.end(), [&task](const counted& one) { return one.task == task; });
  const bool has_its_share = static_cast<std::size_t>(own) >= kMostOfTask;
  if (!has_its_share && all_.size() < kMost) return &all_.emplace_back();
  counted* oldest = nullptr;
  for (counted& one : all_) {
    if (now - one.time < kIdle || (has_its_share && one.task != task)) continue;
    if (oldest == nullptr || one.time < oldest->time) oldest = &one;
  }
  if (oldest != nullptr) oldest->count = 0;
  return oldest;
}

void causes::forget_until(unix_ms time) {
  all_.erase(std::remove_if(all_.begin(), all_.end(), [time](const auto& c) { return c.time <= time; }), all_.end());
}

void causes::write(json_writer& out) const {
  out.begin_array();
  for (const counted& one : all_) {
    out.begin_object();
    out.member("task").string_lossy(one.task);
    out.member("cause").string_lossy(one.cause);
    out.member("count").integer(static_cast<std::int64_t>(one.count));
    out.member("first").integer(one.first);
    out.member("time").integer(one.time);
    out.member("error").string_lossy(one.error);
    out.member("job").string_lossy(one.job);
    out.member("queue").string_lossy(one.queue);
    out.end_object();
  }
  out.end_array();
}

}  // namespace leveret::core
