#include "codec/progressed.hpp"

#include <utility>

#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/large.hpp"

namespace leveret::core {

std::string with_steps(std::string line) {
  if (!has_steps(line)) line.insert(line.rfind('}'), R"(,"has_steps":true)");
  return line;
}

bool has_steps(std::string_view line) { return !member_of(line, "has_steps").empty(); }

std::string with_start(std::string_view line, unix_ms started) {
  if (started == 0 || line.size() > kSmallBytes / 2) return std::string(line);
  std::string out = "{";
  for (json::member_scanner members(line); members.next();) {
    if (members.key() != "last_started") out.append(members.raw_key()).append(":").append(members.raw_value()) += ',';
  }
  return out.append(R"("last_started":)").append(std::to_string(started)) + '}';
}

std::string with_arguments_marked(std::string_view before, std::string after) {
  const auto differs = [&](std::string_view name) { return member_of(before, name) != member_of(after, name); };
  if ((differs("args") || differs("kwargs")) && !member_of(after, "errors").empty() &&
      member_of(after, "new_arguments").empty()) {
    after.insert(after.rfind('}'), R"(,"new_arguments":true)");
  }
  return after;
}

std::string to_run_alone(std::string line) {
  if (!runs_alone(line)) line.insert(line.rfind('}'), R"(,"runs_alone":true)");
  return line;
}

bool runs_alone(std::string_view line) { return !member_of(line, "runs_alone").empty(); }

std::string progressed(std::string_view line) {
  std::string out;
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "errors") continue;
    out.append(out.empty() ? "{" : ",").append(members.raw_key()).append(":");
    out.append(members.key() == "retry_count" ? "0" : members.raw_value());
  }
  out.push_back('}');
  return with_steps(std::move(out));
}

}  // namespace leveret::core
