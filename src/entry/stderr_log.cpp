#include "entry/stderr_log.hpp"

#include <chrono>
#include <cstdio>
#include <ctime>
#include <stdexcept>

#include "message/ids.hpp"

namespace leveret::core {
namespace {

constexpr const char* kNames[] = {"debug", "info", "warning", "error"};
constexpr std::string_view kTaskLevel = "task";

/// Escapes newlines and control characters, so that each log entry stays on one line.
void append_escaped(std::string& out, std::string_view text) {
  for (std::size_t at = 0; at < text.size(); ++at) {
    const auto c = static_cast<unsigned char>(text[at]);
    if (c == '\n') {
      out += "\\n";
    } else if (c < 0x20 || c == 0x7f) {
      out += '?';
    } else if (c == 0xc2 && at + 1 < text.size() && (static_cast<unsigned char>(text[at + 1]) & 0xe0U) == 0x80) {
      out += '?';  // U+0080 to U+009F, which terminals obey too
      ++at;
    } else {
      out += text[at];
    }
  }
}

/// An id that the application chose is shown without the number of its line.
std::string_view shown_id(std::string_view job) {
  std::string_view message;
  std::uint32_t line = 0;
  return split_job_id(job, message, line) && line == 1 && !is_unique_id(message.substr(0, 36)) ? message : job;
}

/// RFC 3339 in UTC, with milliseconds.
std::string stamp_now() {
  const auto now = std::chrono::system_clock::now();
  const std::time_t seconds = std::chrono::system_clock::to_time_t(now);
  const auto ms = std::chrono::duration_cast<std::chrono::milliseconds>(now.time_since_epoch()).count() % 1000;
  std::tm utc{};
  gmtime_r(&seconds, &utc);
  char stamp[64];
  std::size_t size = std::strftime(stamp, sizeof stamp, "%Y-%m-%dT%H:%M:%S", &utc);
  size += static_cast<std::size_t>(std::snprintf(stamp + size, sizeof stamp - size, ".%03dZ", static_cast<int>(ms)));
  return {stamp, size};
}

}  // namespace

leveret_log_level log_level_of(const std::string& name) {
  for (int i = 0; i < 4; ++i) {
    if (name == kNames[i]) return static_cast<leveret_log_level>(i);
  }
  throw std::invalid_argument("unknown log level \"" + name + "\"; one of debug, info, warning, error");
}

stderr_log::stderr_log(const std::string& level, const std::string& format)
    : least_(level == kTaskLevel ? LEVERET_INFO : log_level_of(level)),
      only_tasks_(level == kTaskLevel),
      json_(format == "json") {
  if (!json_ && format != "text") {
    throw std::invalid_argument("unknown log format \"" + format + "\"; one of text, json");
  }
}

void stderr_log::log(leveret_log_level level, std::string_view event, std::string_view job, std::string_view text) {
  if (level < least_ || (only_tasks_ && event != "task_log")) return;
  job = shown_id(job);
  const std::string stamp = stamp_now();
  std::string line;
  if (json_) {
    json_writer out;
    const auto put = [&out](const char* key, std::string_view value) {
      (void)out.key(key);
      out.string_lossy(value);
    };
    out.begin_object();
    put("ts", stamp);
    put("level", kNames[level]);
    put("event", event);
    if (!job.empty()) put("job", job);
    put("text", text);
    out.end_object();
    line = out.text();
  } else {
    line = stamp + ' ' + kNames[level] + ' ';
    line += event;
    if (!job.empty()) {
      line += " job=";
      append_escaped(line, job);
    }
    if (!text.empty()) {
      line += ' ';
      append_escaped(line, text);
    }
  }
  line += '\n';
  std::fwrite(line.data(), 1, line.size(), stderr);  // a single write, so that lines of several threads do not mix
}

}  // namespace leveret::core
