#include "codec/progressed.hpp"

#include <utility>

#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {

std::string with_steps(std::string line) {
  if (!has_steps(line)) line.insert(line.rfind('}'), R"(,"has_steps":true)");
  return line;
}

bool has_steps(std::string_view line) { return !member_of(line, "has_steps").empty(); }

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
