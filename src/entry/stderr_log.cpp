#include "entry/stderr_log.hpp"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <stdexcept>

#include "entry/site_log.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

constexpr const char* kNames[] = {"debug", "info", "warning", "error"};
constexpr std::string_view kTaskLevel = "task";

struct control {
  unsigned code = 0;
  std::size_t bytes = 0;  ///< 0: it is another character
};

/// Reads the first character if a terminal would obey it, or if it changes the direction of the text. The same
/// characters are in python/leveret/_base/controls.py.
control control_at(std::string_view text) {
  const auto byte = [text](std::size_t at) -> unsigned {
    return at < text.size() ? static_cast<unsigned char>(text[at]) : 0U;
  };
  const auto follows = [&byte](std::size_t at) { return (byte(at) & 0xc0U) == 0x80; };
  control c{byte(0), 1};
  if ((c.code & 0xe0U) == 0xc0 && follows(1)) c = {(c.code & 0x1fU) << 6U | (byte(1) & 0x3fU), 2};
  if (c.bytes == 1 && c.code == 0xe2 && follows(1) && follows(2)) {
    c = {0x2000U | (byte(1) & 0x3fU) << 6U | (byte(2) & 0x3fU), 3};
  }
  const auto within = [&c](unsigned first, unsigned last) { return first <= c.code && c.code <= last; };
  const bool is_control = c.bytes == 1 ? c.code < 0x20 || c.code == 0x7f
                                       : c.code < 0xa0 || c.code == 0x61c || within(0x200e, 0x200f) ||
                                             within(0x2028, 0x202e) || within(0x2066, 0x2069);
  return is_control ? c : control{};
}

/// Escapes the control characters that JSON allows as they are.
std::string escaped_json(std::string_view json) {
  std::string out;
  while (!json.empty()) {
    const control c = control_at(json);
    if (c.bytes == 0) {
      out += json.front();
    } else {
      char escape[8];
      out.append(escape, static_cast<std::size_t>(std::snprintf(escape, sizeof escape, "\\u%04x", c.code)));
    }
    json.remove_prefix(std::max<std::size_t>(c.bytes, 1));
  }
  return out;
}

/// Escapes control characters, and writes `newline` for each newline. So no text can pose as another log entry.
void append_escaped(std::string& out, std::string_view text, const char* newline = "\\n") {
  while (!text.empty()) {
    const control c = control_at(text);
    if (c.bytes == 0) {
      out += text.front();
    } else {
      out += c.code == '\n' ? newline : "?";
    }
    text.remove_prefix(std::max<std::size_t>(c.bytes, 1));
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

/// Whether the program that started this worker wants an event as an error. The variable has names between commas.
bool is_raised_to_error(std::string_view event) {
  static const std::string events = [] {
    const char* const given = std::getenv("_LEVERET_ERROR_EVENTS");
    return given == nullptr ? std::string() : ',' + std::string(given) + ',';
  }();
  return !events.empty() && events.find(',' + std::string(event) + ',') != std::string::npos;
}

}  // namespace

leveret_log_level log_level_of(const std::string& name) {
  for (int i = 0; i < 4; ++i) {
    if (name == kNames[i]) return static_cast<leveret_log_level>(i);
  }
  throw std::invalid_argument("unknown log level \"" + name + "\"; one of debug, info, warning, error");
}

stderr_log::stderr_log(const std::string& level, const std::string& format, const site_log* site)
    : least_(level == kTaskLevel ? LEVERET_INFO : log_level_of(level)),
      only_tasks_(level == kTaskLevel),
      json_(format == "json"),
      site_(site) {
  if (!json_ && format != "text") {
    throw std::invalid_argument("unknown log format \"" + format + "\"; one of text, json");
  }
}

void stderr_log::log(leveret_log_level level, std::string_view event, std::string_view job, std::string_view text) {
  if (is_raised_to_error(event)) level = LEVERET_ERROR;
  if (level < least_ || (only_tasks_ && event != "task_log")) return;
  job = shown_id(job);
  const std::string stamp = stamp_now();
  std::string line;
  if (json_) {
    json_writer out;
    out.begin_object();
    out.member("ts").string_lossy(stamp);
    out.member("level").string_lossy(kNames[level]);
    out.member("event").string_lossy(event);
    if (!job.empty()) out.member("job").string_lossy(job);
    out.member("text").string_lossy(text);
    out.end_object();
    line = escaped_json(out.text());
  } else {
    line = stamp + ' ' + kNames[level] + ' ';
    line += event;
    if (!job.empty()) {
      line += " job=";
      append_escaped(line, job);
    }
    if (!text.empty()) {
      line += ' ';
      const std::size_t title = text.find(" (most recent call last):\n");  // of a traceback or a stack
      const std::size_t stack = title == std::string_view::npos ? title : text.rfind('\n', title);
      const std::size_t end = text.find_last_not_of('\n', stack);
      append_escaped(line, stack == std::string_view::npos ? text : text.substr(0, end + 1));
      if (stack != std::string_view::npos) {
        append_escaped(line, text.substr(stack, text.find_last_not_of('\n') + 1 - stack), "\n  ");
      }
    }
  }
  line += '\n';
  if (site_ != nullptr && site_->add(line)) return;
  std::fwrite(line.data(), 1, line.size(), stderr);  // a single write, so that lines of several threads do not mix
}

}  // namespace leveret::core
