#include "settling/waits.hpp"

#include <algorithm>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "codec/caught.hpp"

namespace leveret::core {
namespace {

/// A burst waits for a sleep of this length, as it does for a retry.
constexpr unix_ms kShortSleep = retry_policy{}.backoff_cap.count();

void finish(gate_changes& gates, const job_steps& steps, bool cancelled) {
  gates.finished.push_back(steps.gate);
  // A cancellation frees a chosen id before this, so the next job may have been told something already.
  if (!cancelled || first_since_of_gate(steps.gate) == 0) gates.finished.push_back(told_gate(steps.job));
  // The mark keeps a later cancellation from the children.
  if (!cancelled) gates.sealed.push_back(steps.gate);
}

}  // namespace

void park_waiting(planned& plan, const message& m, failed_line&& line, unix_ms now, const random_source& random) {
  const job_wait& wait = line.wait;
  gate_changes& gates = plan.what.changed_gates();
  const auto keep = std::chrono::milliseconds(std::max<unix_ms>(wait.due - now, 0)) + kUnusedGateStays;
  gates.kept.push_back({wait.steps, line.id, {}, keep});
  gates.kept.push_back({told_gate(line.id), line.id, {}, keep});  // also for a value that it receives years later
  if (wait.until.gate == wait.steps && wait.due <= now + kShortSleep) {
    plan.last_retry_due = std::max(plan.last_retry_due, wait.due);
  }
  parked_message& p = gates.parked.emplace_back();
  p.job = line.id;
  p.since = cancellable_since(line.text);
  p.until = wait.until;
  p.msg = single_message(m, origin_of(m), std::move(line.text), now, random);
  p.msg.due = wait.due;
  p.msg.headers.push_back({kHeaderResumes, "1"});
  if (p.msg.find_header(kHeaderSteps) == nullptr) p.msg.headers.push_back({kHeaderSteps, wait.steps});
}

void finish_gates(planned& plan, const work& w, const std::vector<failed_line>& failures,
                  const std::vector<std::uint32_t>& unended, std::vector<job_steps>* steps, const job_control* control,
                  line_returner& returner) {
  const message& m = w.what().msg;
  const bool is_single = w.lines() == 1;
  if (is_single && failures.size() == 1 && m.find_header(kHeaderPermit) != nullptr) {
    const failed_line& end = failures.front();
    static_cast<void>(returner.identify(m, w.line(0), 0));
    const bool dropped = end.fate == line_fate::expired || end.fate == line_fate::cancelled;
    const decoded_job* const job = returner.identified();
    plan.began = !dropped || job == nullptr || end.next_retry_count != job->retry_count;
  }
  std::vector<job_steps> from_header;
  if (const std::string* const gate = is_single && steps == nullptr ? m.find_header(kHeaderSteps) : nullptr) {
    from_header.push_back({std::string(returner.identify(m, w.line(0), 0).id), *gate});
    steps = &from_header;
  }
  if (steps == nullptr) return;
  std::unordered_map<std::string, line_fate> fates;
  for (const failed_line& line : failures) fates.emplace(line.id, line.fate);
  for (const job_steps& each : *steps) {
    if (each.gate.empty()) fates.emplace(each.job, line_fate::retry);
  }
  // All other jobs have succeeded.
  std::unordered_set<std::string> unfinished;
  for (const std::vector<std::uint32_t>* const lines : {&unended, &w.unstarted()}) {
    if (steps->empty()) break;
    for (const std::uint32_t i : *lines) unfinished.emplace(returner.identify(m, w.line(i), i).id);
  }
  std::vector<job_steps> left;
  for (job_steps& each : *steps) {
    if (each.gate.empty()) continue;
    const auto found = fates.find(each.job);
    if (found == fates.end() && unfinished.count(each.job) != 0) {
      left.push_back(std::move(each));
    } else if (found == fates.end() || found->second == line_fate::expired || found->second == line_fate::cancelled) {
      // A handler that sees its cancellation may return.
      const bool cancelled =
          (found != fates.end() && found->second == line_fate::cancelled) ||
          (control != nullptr && control->is_cancelled(each.job, first_since_of_gate(each.gate).value_or(0)));
      finish(plan.what.changed_gates(), each, cancelled);
    }
  }
  for (const auto& [job, fate] : fates) left.push_back({job, {}});
  *steps = std::move(left);
}

}  // namespace leveret::core
