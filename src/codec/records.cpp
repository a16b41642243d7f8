/// Writes what Leveret itself produces: lines of jobs, their next publications, dead records, results.
///
/// contracts/README.md describes the format for readers. Every text is a JSON object without white space between its
/// tokens. A rewritten line keeps unknown members byte for byte.
#include <algorithm>
#include <array>
#include <charconv>
#include <cstdio>
#include <leveret/base64.hpp>
#include <utility>
#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "codec/foreign.hpp"
#include "codec/json_fields.hpp"
#include "codec/notices.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {

namespace {

constexpr std::size_t kKeptErrors = 16;
/// For the members that a replay adds to a line.
constexpr std::size_t kRoomForReplay = 256;
/// Error texts inside a line are cut at this size, because a line carries up to 16 of them through every retry.
constexpr std::size_t kErrorBytesInLine = 1024;
constexpr std::size_t kBytesOfTooLong = std::size_t{64} << 10;

/// Finds the line feeds in kBlock bytes: one bit for each byte, the lowest for the first. It takes 2 ns for each job
/// instead of 5.5, because there is no branch for each line, which a processor cannot predict, and no call of memchr.
constexpr std::size_t kBlock = 64;
std::uint64_t find_feeds(const char* bytes) noexcept {
  std::uint64_t found = 0;
#ifdef __SSE2__
  const __m128i feed = _mm_set1_epi8('\n');
  for (std::size_t at = 0; at < kBlock; at += sizeof feed) {
    const __m128i equal = _mm_cmpeq_epi8(_mm_loadu_si128(reinterpret_cast<const __m128i*>(bytes + at)), feed);
    found |= static_cast<std::uint64_t>(static_cast<std::uint32_t>(_mm_movemask_epi8(equal))) << at;
  }
#else
  for (std::size_t at = 0; at < kBlock; ++at) found |= static_cast<std::uint64_t>(bytes[at] == '\n') << at;
#endif
  return found;
}

std::string_view cut(std::string_view text, std::size_t bytes) noexcept {
  if (text.size() <= bytes) return text;
  while (bytes > 0 && (static_cast<unsigned char>(text[bytes]) & 0xc0) == 0x80) --bytes;  // do not cut a character
  return text.substr(0, bytes);
}

/// Converts days since 1970-01-01 to year, month and day (proleptic Gregorian calendar, Howard Hinnant's algorithm).
struct civil {
  std::int64_t year;
  unsigned month;
  unsigned day;
};
constexpr civil civil_from_days(std::int64_t days) noexcept {
  days += 719468;
  const std::int64_t era = (days >= 0 ? days : days - 146096) / 146097;
  const auto day_of_era = static_cast<unsigned>(days - era * 146097);
  const unsigned year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36524 - day_of_era / 146096) / 365;
  const unsigned day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
  const unsigned shifted = (5 * day_of_year + 2) / 153;
  const unsigned month = shifted < 10 ? shifted + 3 : shifted - 9;
  return {static_cast<std::int64_t>(year_of_era) + era * 400 + (month <= 2 ? 1 : 0), month,
          day_of_year - (153 * shifted + 2) / 5 + 1};
}

/// RFC 3339 in UTC with milliseconds, in quotes. Times outside the years 0 to 9999, which RFC 3339 does not have, are
/// clamped.
void append_time(std::string& out, unix_ms time) {
  constexpr unix_ms kFirst = -62'167'219'200'000;
  constexpr unix_ms kLast = 253'402'300'799'999;
  time = std::clamp(time, kFirst, kLast);
  constexpr std::int64_t kDay = 86'400'000;
  std::int64_t days = time / kDay;
  std::int64_t rest = time % kDay;
  if (rest < 0) {
    rest += kDay;
    --days;
  }
  const civil date = civil_from_days(days);
  const auto ms = static_cast<unsigned>(rest);
  char text[64];
  std::snprintf(text, sizeof text, R"("%04u-%02u-%02uT%02u:%02u:%02u.%03uZ")", static_cast<unsigned>(date.year),
                date.month, date.day, ms / 3'600'000, ms / 60'000 % 60, ms / 1000 % 60, ms % 1000);
  out.append(text);
}

void append_member(std::string& out, std::string_view name, std::string_view text) {
  out.append(",\"").append(name).append("\":");
  json::append_string_lossy(out, text);
}

void begin_result(std::string& chunk, std::uint32_t line) {
  chunk.append(R"({"line":)");
  json::append_unsigned(chunk, line);
}

void append_attempt(std::string& out, const failed_attempt& attempt, std::size_t error_bytes) {
  out.append("{\"time\":");
  append_time(out, attempt.time);
  append_member(out, "worker", attempt.worker);
  append_member(out, "error", cut(attempt.error, error_bytes));
  out.push_back('}');
}

/// The texts of a JSON array's elements. Empty if there is no array.
std::vector<std::string_view> elements_of(std::string_view array) {
  std::vector<std::string_view> found;
  json::element_scanner elements(array);
  while (elements.next()) found.push_back(elements.raw_value());
  return found;
}

/// Writes an array with the newest `count` earlier errors and `newest`.
void append_errors(std::string& out, const std::vector<std::string_view>& earlier, std::size_t count,
                   const failed_attempt* newest, std::size_t error_bytes) {
  out.push_back('[');
  bool first = true;
  for (std::size_t i = earlier.size() - std::min(count, earlier.size()); i < earlier.size(); ++i) {
    if (!first) out.push_back(',');
    first = false;
    json::append_compact(out, earlier[i]);
  }
  if (newest != nullptr) {
    if (!first) out.push_back(',');
    append_attempt(out, *newest, error_bytes);
  }
  out.push_back(']');
}

std::string_view without_cr(std::string_view line) noexcept {
  if (!line.empty() && line.back() == '\r') line.remove_suffix(1);
  return line;
}

}  // namespace

const char* to_string(refusal code) noexcept {
  switch (code) {
    case refusal::none:
      return "none";
    case refusal::empty_line:
      return "empty_line";
    case refusal::byte_order_mark:
      return "byte_order_mark";
    case refusal::too_long:
      return "too_long";
    case refusal::not_utf8:
      return "not_utf8";
    case refusal::not_json:
      return "not_json";
    case refusal::number_range:
      return "number_range";
    case refusal::too_deep:
      return "too_deep";
    case refusal::duplicate_key:
      return "duplicate_key";
    case refusal::not_object:
      return "not_object";
    case refusal::bad_field:
      return "bad_field";
    case refusal::unsupported_field:
      return "unsupported_field";
  }
  return "none";
}

std::vector<std::uint32_t> split_lines(std::string_view data) {
  std::vector<std::uint32_t> offsets;
  offsets.reserve(data.size() / 32 + 2);
  offsets.push_back(0);
  std::size_t at = 0;
  for (; at + kBlock <= data.size(); at += kBlock) {
    for (std::uint64_t feeds = find_feeds(data.data() + at); feeds != 0; feeds &= feeds - 1) {
      offsets.push_back(static_cast<std::uint32_t>(at + static_cast<unsigned>(__builtin_ctzll(feeds)) + 1));
    }
  }
  for (; at < data.size(); ++at) {
    if (data[at] == '\n') offsets.push_back(static_cast<std::uint32_t>(at + 1));
  }
  // A missing newline at the end counts as if it were there.
  if (!data.empty() && data.back() != '\n') offsets.push_back(static_cast<std::uint32_t>(data.size() + 1));
  return offsets;
}

std::int32_t count_crashes(std::string_view line) {
  std::int32_t crashes = 0;
  for (json::member_scanner members(without_cr(line)); members.next();) {
    if (members.key() != "errors") continue;
    for (const std::string_view attempt : elements_of(members.raw_value())) {
      for (json::member_scanner fields(attempt); fields.next();) {
        if (fields.key() == "error" && fields.raw_value().substr(1, kCrashError.size()) == kCrashError) ++crashes;
      }
    }
  }
  return crashes;
}

std::string last_error(std::string_view line) {
  std::string error;
  for (json::member_scanner members(without_cr(line)); members.next();) {
    if (members.key() != "errors") continue;
    const std::vector<std::string_view> attempts = elements_of(members.raw_value());
    if (attempts.empty()) continue;
    for (json::member_scanner fields(attempts.back()); fields.next();) {
      if (fields.key() == "error" && !json::unescape(fields.raw_value(), error)) error.clear();
    }
  }
  return error;
}

std::string rewrite_line(std::string_view line, std::string_view id, std::uint32_t retry_count,
                         const failed_attempt* attempt, std::string_view default_task) {
  line = without_cr(line);
  // Two passes, because the existing fields decide what is written first.
  bool foreign = true;
  bool wraps = false;
  bool has_retry_count = false;
  std::string_view errors;
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "task") foreign = false;
    if (members.key() == "foreign_object") wraps = !wrapped_object(line).empty();
    if (members.key() == "retry_count") has_retry_count = true;
    if (members.key() == "errors") errors = members.raw_value();
  }
  if (foreign) {
    const std::string job = wrap_foreign(line, id, default_task);
    if (!job.empty()) return rewrite_line(job, id, retry_count, attempt);
    attempt = nullptr;  // the object is its handler's argument, so nothing may be added
  }

  std::string out;
  out.reserve(line.size() + id.size() + 32 +
              (attempt != nullptr ? 96 + attempt->worker.size() + attempt->error.size() : 0));
  out.push_back('{');
  const auto separate = [&out] {
    if (out.size() > 1) out.push_back(',');
  };
  if (!foreign && (!wraps || fits_as_id(id))) {
    out.append("\"id\":");
    json::append_string_lossy(out, id);
  }
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "id" && !foreign) continue;
    if (members.key() == "errors" && attempt != nullptr) continue;
    separate();
    out.append(members.raw_key());
    out.push_back(':');
    if (members.key() == "retry_count") {
      json::append_unsigned(out, retry_count);
    } else if (wraps && members.key() == "args") {
      out.append("[").append(with_retry_count(wrapped_object(line), retry_count)).append("]");
    } else {
      out.append(members.raw_value());
    }
  }
  if (!has_retry_count) {
    separate();
    out.append("\"retry_count\":");
    json::append_unsigned(out, retry_count);
  }
  if (attempt != nullptr) {
    separate();
    const std::size_t before = out.size();
    const std::vector<std::string_view> earlier = elements_of(errors);
    std::size_t count = kKeptErrors - 1;
    // The oldest errors are dropped to keep a small job small, and a large one within the limit. It may grow beyond
    // that if its id has no room either, or for a crash, because crashes are counted in the errors.
    const std::size_t limit = before > kSmallBytes ? kMaxLineBytes : kSmallBytes;
    const bool may_grow = before > limit || attempt->error.rfind(kCrashError, 0) == 0;
    const std::size_t most = may_grow ? kMaxRewrittenBytes - kRoomForReplay : limit;
    for (;;) {
      out.resize(before);
      out.append("\"errors\":");
      append_errors(out, earlier, count, attempt, kErrorBytesInLine);
      if (out.size() < most) break;
      if (count == 0) {
        out.resize(before - (before > 1 ? 1 : 0));
        break;
      }
      count = std::min(count, earlier.size());
      count = count == 0 ? 0 : count - 1;
    }
  }
  out.push_back('}');
  return out;
}

std::string with_arguments(std::string_view line, const other_arguments& other) {
  line = without_cr(line);
  std::string out;
  out.reserve(line.size() + other.args.size() + other.kwargs.size() + other.value_types.size());
  const auto add = [&out](std::string_view key, std::string_view value) {
    out.push_back(out.empty() ? '{' : ',');
    out.append(key).append(":").append(value);
  };
  for (json::member_scanner members(line); members.next();) {
    const std::string& key = members.key();
    if (key == "args" || key == "kwargs" || key == "value_types" || key == "foreign_object") continue;
    add(members.raw_key(), members.raw_value());
  }
  if (!other.args.empty()) add(R"("args")", other.args);
  if (!other.kwargs.empty()) add(R"("kwargs")", other.kwargs);
  if (!other.value_types.empty()) add(R"("value_types")", other.value_types);
  out.push_back('}');
  return out;
}

std::string dead_record(std::string_view id, std::string_view task, std::string_view queue, std::string_view reason,
                        std::string_view error, const failed_attempt* last, std::string_view line) {
  line = without_cr(line);
  const bool utf8 = json::is_utf8(line);
  if (line.size() > (task == kEndedTask ? kMaxNoticeBytes : kMaxRewrittenBytes)) {  // no worker would run it
    const std::string why =
        std::string(error) + "; its first 64 KiB of " + std::to_string(line.size()) + " bytes are kept";
    return dead_record(id, task, queue, reason, why, last,
                       utf8 ? cut(line, kBytesOfTooLong) : line.substr(0, kBytesOfTooLong));
  }
  std::string_view errors;
  std::string_view headers;
  // A malformed line may contain anything, so only members of a valid object are copied.
  if (utf8 && json::check_value(line, kMaxDepth) == refusal::none) {
    if (!member_of(line, "task").empty()) errors = member_of(line, "errors");  // not those of a foreign object
    if (const std::string_view object = wrapped_object(line); !object.empty()) {
      headers = member_of(line, "headers");
      line = object;
    }
  }
  std::string out;
  out.reserve(line.size() + line.size() / 4 + 256 + error.size());
  out.append("{\"id\":");
  json::append_string_lossy(out, id);
  append_member(out, "task", task);
  append_member(out, "queue", queue);
  append_member(out, "reason", reason);
  append_member(out, "error", error);
  out.append(",\"attempts\":");
  append_errors(out, elements_of(errors), kKeptErrors - (last != nullptr ? 1 : 0), last, std::string_view::npos);
  if (utf8) {
    out.append(",\"body\":");
    json::append_string(out, line);
  } else {
    out.append(R"(,"body_base64":")");
    out.append(leveret::detail::to_base64(line.data(), line.size()));
    out.push_back('"');
  }
  out.push_back('}');
  add_headers_to_record(out, headers);
  return out;
}

namespace {

void add_to_record(std::string& record, std::string_view name, std::string_view value) {
  record.pop_back();
  append_member(record, name, value);
  record.push_back('}');
}

}  // namespace

void add_claim_to_record(std::string& record, std::string_view claim) { add_to_record(record, "once", claim); }

void add_reply_to_record(std::string& record, std::string_view reply) {
  if (!reply.empty()) add_to_record(record, "reply", reply);
}

void add_headers_to_record(std::string& record, std::string_view headers) {
  if (!headers.empty()) add_to_record(record, "headers", headers);
}

void add_correlation_to_record(std::string& record, std::string_view correlation) {
  if (!correlation.empty()) add_to_record(record, "correlation_id", correlation);
}

void add_ended_to_record(std::string& record, std::string_view queue) {
  if (!queue.empty()) add_to_record(record, "ended", queue);
}

void add_max_crashes_to_record(std::string& record, std::string_view most) {
  if (!most.empty()) add_to_record(record, "max_crashes", most);
}

void add_turn_to_record(std::string& record, std::string_view gate) {
  if (!gate.empty()) add_to_record(record, "turn", gate);
}

void add_time_to_record(std::string& record, unix_ms died) {
  record.pop_back();
  record.append(",\"died\":");
  json::append_integer(record, died);
  record.push_back('}');
}

// Called once for each job. Builds the text on the stack, because each append would cost as much as running a short
// job.
void append_result(std::string& chunk, std::uint32_t line, std::string_view json) {
  constexpr std::string_view kBegin = R"({"line":)";
  constexpr std::string_view kMiddle = R"(,"result":)";
  constexpr std::string_view kNothing = "null";
  constexpr std::size_t kDigits = 10;
  constexpr std::size_t kShort = 32;
  constexpr std::string_view kMembers = "{,";
  std::array<char, kBegin.size() + kDigits + kMiddle.size() + kShort + 2> text;  // NOLINT: filled up to `to`
  char* to = std::copy(kBegin.begin(), kBegin.end(), text.data());
  to = std::to_chars(to, to + kDigits, line).ptr;
  if (json.substr(0, kMembers.size()) == kMembers) {
    chunk.append(text.data(), static_cast<std::size_t>(to - text.data()));
    chunk.append(json.substr(1));
    chunk.push_back('\n');
    return;
  }
  to = std::copy(kMiddle.begin(), kMiddle.end(), to);
  if (json.empty()) json = kNothing;
  if (json.size() <= kShort) {
    to = std::copy(json.begin(), json.end(), to);
  } else {
    chunk.append(text.data(), static_cast<std::size_t>(to - text.data()));
    chunk.append(json);
    to = text.data();
  }
  *to++ = '}';
  *to++ = '\n';
  chunk.append(text.data(), static_cast<std::size_t>(to - text.data()));
}

void append_results(std::string& chunk, std::uint32_t line, std::string_view json, std::size_t count) {
  json.remove_suffix(1);
  if (count == 1) {
    append_result(chunk, line, json);
    return;
  }
  begin_result(chunk, line);
  chunk.append(R"(,"results":[)");
  chunk.append(json);
  chunk.append("]}\n");
}

void append_nothings(std::string& chunk, std::uint32_t line, std::size_t count) {
  if (count == 1) {
    append_result(chunk, line, {});
    return;
  }
  begin_result(chunk, line);
  chunk.append(R"(,"count":)");
  json::append_unsigned(chunk, count);
  chunk.append(R"(,"result":null})"
               "\n");
}

void append_dead_result(std::string& chunk, std::uint32_t line, std::string_view reason, std::string_view error,
                        std::uint32_t attempts) {
  begin_result(chunk, line);
  chunk.append(R"(,"state":"dead","reason":)");
  json::append_string_lossy(chunk, reason);
  append_member(chunk, "error", error);
  chunk.append(",\"attempts\":");
  json::append_unsigned(chunk, attempts);
  chunk.append("}\n");
}

void append_expired_result(std::string& chunk, std::uint32_t line, std::string_view error, std::uint32_t attempts) {
  begin_result(chunk, line);
  chunk.append(R"(,"state":"expired")");
  if (attempts > 0) {
    append_member(chunk, "error", error);
    chunk.append(",\"attempts\":");
    json::append_unsigned(chunk, attempts);
  }
  chunk.append("}\n");
}

void append_cancelled_result(std::string& chunk, std::uint32_t line) {
  begin_result(chunk, line);
  chunk.append(R"(,"state":"cancelled"})"
               "\n");
}

void append_replayed_result(std::string& chunk, std::uint32_t line, std::string_view message_id) {
  begin_result(chunk, line);
  chunk.append(R"(,"count":0,"state":"replayed","message":)");
  json::append_string_lossy(chunk, message_id);
  chunk.append("}\n");
}

namespace {

/// Null means the same as a missing field. A foreign object has no fields of the contract.
void drop_expiry(std::string& line) {
  const std::string_view expiry = member_of(line, "expires_at");
  if (expiry.empty() || member_of(line, "task").empty()) return;
  line.replace(static_cast<std::size_t>(expiry.data() - line.data()), expiry.size(), "null");
}

}  // namespace

std::optional<replayed_job> replay_record(std::string_view record) {
  replayed_job job;
  std::string line;
  std::string headers;
  for (json::member_scanner members(record); members.next();) {
    if (members.key() == "headers") headers = json::text_of(members.raw_value());
    if (members.key() == "turn") job.turn = json::text_of(members.raw_value());
    if (members.key() == "correlation_id") job.correlation = json::text_of(members.raw_value());
    if (members.key() == "id" && !json::unescape(members.raw_value(), job.id)) return std::nullopt;
    if (members.key() == "once" && !json::unescape(members.raw_value(), job.claim)) return std::nullopt;
    if (members.key() == "reply" && !json::unescape(members.raw_value(), job.reply)) return std::nullopt;
    if (members.key() == "ended" && !json::unescape(members.raw_value(), job.ended)) return std::nullopt;
    if (members.key() == "max_crashes" && !json::unescape(members.raw_value(), job.max_crashes)) return std::nullopt;
    if (members.key() == "body" && !json::unescape(members.raw_value(), line)) return std::nullopt;
  }
  line_codec codec;
  refused_line why;
  if (job.id.empty() || line.empty() || !codec.check(line, why)) return std::nullopt;
  const std::string task = json::text_of(member_of(record, "task"));
  if (are_plain_headers(headers) && member_of(line, "task").empty()) {
    line = with_plain_headers(line, task, 0, headers);
    if (task.empty()) job.plain_headers = std::move(headers);
  }
  job.line = rewrite_line(line, job.id, 0, nullptr, task);
  drop_expiry(job.line);
  return job;
}

void append_job(std::string& out, const new_job& job) {
  out.append("{\"task\":");
  json::append_string_lossy(out, job.task);
  if (!job.args.empty()) {
    out.append(",\"args\":");
    out.append(job.args);
  }
  if (!job.kwargs.empty()) {
    out.append(",\"kwargs\":");
    out.append(job.kwargs);
  }
  out.append(",\"retry_count\":0");
  if (job.max_retries) {
    out.append(",\"max_retries\":");
    json::append_integer(out, *job.max_retries);
  }
  if (job.deadline_ms) {
    out.append(",\"deadline_ms\":");
    json::append_integer(out, *job.deadline_ms);
  }
  out.append("}\n");
}

}  // namespace leveret::core
