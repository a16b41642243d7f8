#include "worker/erased_arguments.hpp"

#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <string>
#include <string_view>
#include <unordered_set>
#include <utility>

#include "codec/id_since.hpp"
#include "codec/record_lines.hpp"
#include "handlers/job_control.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

void append_bare_job(std::string& to, std::string_view line) {
  const bool is_foreign = member_of(line, "task").empty();
  to.push_back('{');
  for (const char* const name : {"task", "id", "retry_count", "id_since", "first_since"}) {
    const std::string_view value = member_of(line, name);
    if (!is_foreign && !value.empty()) to.append("\"").append(name).append("\":").append(value).push_back(',');
  }
  to.append(R"("args":["…"],"cut_from":)").append(std::to_string(line.size())).push_back('}');
}

std::unordered_set<std::string> started_jobs(const job_record& record, std::string_view first_message, const work* from,
                                             line_returner& returner) {
  std::unordered_set<std::string> ids;
  if (from == nullptr) return ids;
  for (const result_chunk::start& run : record.ended) {
    for (std::uint32_t i = 0; run.time != 0 && i < run.count; ++i) ids.insert(make_job_id(first_message, run.line + i));
  }
  for (const std::uint32_t line : from->running_lines(from->lines())) {
    ids.emplace(returner.identify(from->what().msg, from->line(line), line).id);
  }
  return ids;
}

}  // namespace

void drop_erased_arguments(tracker_context& c, std::vector<result_chunk>& records, const work* from) {
  const job_control* const control = c.settings.settling.control;
  if (c.can.is_database || control == nullptr || !c.settings.last_erase) return;
  const unix_ms erased = c.settings.last_erase();
  if (erased == 0) return;
  for (result_chunk& chunk : records) {
    const std::string_view first_message = std::string_view(chunk.id).substr(record_id({}).size());
    if (is_unique_id(first_message) && time_of(first_message) > erased) continue;
    const job_record record = read_record(chunk.data);
    std::vector<std::pair<std::string, std::string_view>> cancelled;
    read_job_lines(first_message, record.lines, [&](const std::string& id, std::string_view line) {
      const unix_ms time = control->cancelled_at(id);
      if (time != 0 && time <= erased && time >= id_since(line)) cancelled.emplace_back(id, line);
    });
    if (cancelled.empty()) continue;
    const std::unordered_set<std::string> started = started_jobs(record, first_message, from, c.returner);
    std::string data;
    std::size_t copied = 0;
    for (const auto& [id, line] : cancelled) {
      if (started.count(id) != 0) continue;
      const auto start = static_cast<std::size_t>(line.data() - chunk.data.data());
      append_bare_job(data.append(chunk.data, copied, start - copied), line);
      copied = start + line.size();
    }
    data.append(chunk.data, copied);
    chunk.data = std::move(data);
  }
}

}  // namespace leveret::core
