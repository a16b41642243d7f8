#include "codec/result_lines.hpp"

#include <algorithm>

#include "codec/json_fields.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {
namespace {

/// The most jobs of a message.
constexpr std::uint64_t kLastResultLine = 1'048'576;

std::optional<job_state> state_of_result(const std::string& word) {
  if (word == "replayed") return job_state::pending;
  if (word == "erased") return job_state::unknown;
  const std::optional<job_state> state = job_state_named(word);
  return state && is_finished(*state) ? state : std::nullopt;
}

void read_jobs(std::string_view text, const std::function<void(std::uint32_t, const job_result&)>& each) {
  auto [line, count, results, state, job] = read_result_line(text);
  if (!state || line == 0) return;
  job.state = *state;
  if (!results.empty()) {
    for (json::element_scanner values(results); line <= kLastResultLine && values.next(); ++line) {
      job.result = values.raw_value();
      each(line, job);
    }
    return;
  }
  if (job.state == job_state::succeeded && job.result.empty()) return;
  if (!count) job.text = text;
  // A note has the count 0, so that readers that do not know it skip it.
  const std::uint64_t jobs = is_finished(job.state) ? count.value_or(1) : 1;
  for (const std::uint64_t end = std::min(line + jobs, kLastResultLine + 1); line < end; ++line) each(line, job);
}

}  // namespace

result_line read_result_line(std::string_view text) {
  result_line line;
  for (json::member_scanner members(text); members.next();) {
    const std::string_view key = members.key();
    const std::string_view value = members.raw_value();
    if (key == "line") line.number = json::number_of<std::uint32_t>(value);
    if (key == "count") line.count = json::number_of<std::uint32_t>(value);
    if (key == "results" && value != "null") line.results = value;
    if (key == "state") line.state = state_of_result(json::text_of(value));
    if (key == "attempts") line.job.attempts = json::number_of<std::uint32_t>(value);
    if (key == "result") line.job.result = value;
    if (key == "reason") line.job.reason = json::text_of(value);
    if (key == "error") line.job.error = json::text_of(value);
    if (key == "message") line.job.message = json::text_of(value);
  }
  return line;
}

void read_results(std::string_view chunk, const std::function<void(std::uint32_t, const job_result&)>& each) {
  while (!chunk.empty()) read_jobs(json::take_line(chunk), each);
}

}  // namespace leveret::core
