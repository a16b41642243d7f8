#include "codec/foreign.hpp"

#include <algorithm>

#include "codec/codec.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {

bool are_plain_headers(std::string_view text) {
  return text.size() <= kMaxPlainHeaderBytes && text.substr(0, 1) == "{" && text.find('\n') == std::string_view::npos &&
         json::check_value(text, 1) == refusal::none;
}

std::string with_plain_headers(std::string_view object, std::string_view task, std::uint32_t retry_count,
                               std::string_view headers) {
  std::string job = wrap_foreign(object, {}, task);
  if (job.empty()) return std::string(object);
  job.pop_back();
  job.append(R"(,"headers":)").append(headers).append(R"(,"retry_count":)" + std::to_string(retry_count) + "}");
  if (job.size() > kMaxLineBytes) job = object;
  return job;
}

bool fits_as_id(std::string_view id) { return id.empty() || (id.size() <= kMaxJobIdBytes && json::is_utf8(id)); }

std::string wrap_foreign(std::string_view object, std::string_view id, std::string_view task) {
  if (task.empty() || !fits_as_id(id)) return {};
  if (json::nesting(object, kMaxDepth) + 2 > kMaxDepth) return {};
  std::string job = R"({"task":)";
  json::append_string_lossy(job, task);
  job.append(R"(,"args":[)").append(object).append(R"(],"foreign_object":true})");
  return job;
}

std::string_view wrapped_object(std::string_view line) {
  if (line.find(R"("foreign_object")") == std::string_view::npos) return {};  // much faster than the scanner
  if (member_of(line, "foreign_object") != "true" || member_of(line, "task").empty()) return {};
  json::element_scanner args(member_of(line, "args"));
  const std::string_view first = args.next() ? args.raw_value() : std::string_view();
  return first.substr(0, 1) == "{" && !args.next() ? first : std::string_view();
}

std::string joined_object(std::string_view data) {
  const std::size_t first = data.find_first_not_of(" \t\r\n");
  if (first == std::string_view::npos || data[first] != '{') return {};
  const std::string_view object = data.substr(first, data.find_last_not_of(" \t\r\n") + 1 - first);
  if (object.find('\n') == std::string_view::npos || !json::is_utf8(object)) return {};
  if (json::nesting(object, kMaxDepth + 1) > kMaxDepth || json::check_grammar(object).code != refusal::none) return {};
  std::string line(object);
  std::replace(line.begin(), line.end(), '\n', ' ');
  return line;
}

std::string with_retry_count(std::string_view object, std::uint32_t retry_count) {
  const std::string count = std::to_string(retry_count);
  const std::string_view old = member_of(object, "retry_count");
  std::string out(object);
  if (!old.empty()) {
    out.replace(static_cast<std::size_t>(old.data() - object.data()), old.size(), count);
  } else if (retry_count > 0) {
    const bool has_members = json::member_scanner(object).next();
    out.insert(out.rfind('}'), (has_members ? R"(,"retry_count":)" : R"("retry_count":)") + count);
  }
  return out;
}

}  // namespace leveret::core
