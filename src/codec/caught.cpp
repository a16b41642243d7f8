#include "codec/caught.hpp"

#include <algorithm>

#include "codec/id_since.hpp"
#include "codec/json_fields.hpp"
#include "codec/progressed.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {

std::string with_caught(std::string_view line, job_state state, unix_ms since) {
  // Its undo has had its retries since the first time.
  const bool is_first = caught_state(line).empty();
  const std::string before = is_first ? progressed(line) : std::string(line);
  std::string out;
  for (json::member_scanner members(before); members.next();) {
    if (members.key() == "expires_at" || members.key() == "caught_since") continue;
    out.append(out.empty() ? "{" : ",").append(members.raw_key()).append(":").append(members.raw_value());
  }
  if (is_first) out.append(R"(,"caught":")").append(state_name(state)).push_back('"');
  return out.append(R"(,"caught_since":)").append(std::to_string(std::max(since, cancellable_since(line)))) + '}';
}

std::string caught_state(std::string_view line) { return json::text_of(member_of(line, "caught")); }

unix_ms cancellable_since(std::string_view line) {
  if (line.find(R"(_since")") == std::string_view::npos) return 0;  // much faster than the scanner
  return std::max(id_since(line), json::number_of<unix_ms>(member_of(line, "caught_since")));
}

}  // namespace leveret::core
