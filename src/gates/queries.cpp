#include "gates/queries.hpp"

#include <optional>

#include "gates/names.hpp"

namespace leveret::core {

void add_longest_wait(std::vector<gate_info>& limits, std::string_view gate, unix_ms since) {
  if (since == 0 || is_line(gate)) return;
  const std::string_view limit = gates_named_like(gate);
  if (limits.empty() || limits.back().gate != limit) limits.emplace_back().gate = limit;
  unix_ms& oldest = limits.back().waiting_since;
  if (oldest == 0 || since < oldest) oldest = since;
}

std::map<std::string, job_gates> last_gates(const std::vector<gate_info>& gates) {
  std::map<std::string, job_gates> last;
  for (const gate_info& each : gates) {
    const std::optional<unix_ms> since = first_since_of_gate(each.gate);
    if (since && last[each.job].first_since <= *since) last[each.job] = {each.gate, *since, each.sealed};
  }
  for (const gate_info& each : gates) {
    const auto job = last.find(each.job);
    if (job == last.end() || each.gate != catch_gate(job->second.steps)) continue;
    job->second.catches = !job->second.has_returned;
    job->second.undoes = each.sealed;
  }
  return last;
}

}  // namespace leveret::core
