#include "codec/record_lines.hpp"

#include "codec/json_fields.hpp"
#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

result_chunk::start read_start(std::string_view entry) {
  json::element_scanner numbers(entry);
  const auto next = [&numbers] { return numbers.next() ? numbers.raw_value() : std::string_view(); };
  return {json::number_of<std::uint32_t>(next()), json::number_of<std::uint32_t>(next()),
          json::number_of<unix_ms>(next())};
}

}  // namespace

job_record read_record(std::string_view data) {
  job_record record;
  for (json::member_scanner head(json::take_line(data)); head.next();) {
    const std::string_view key = head.key();
    const std::string_view value = head.raw_value();
    if (key == "time") record.time = json::number_of<unix_ms>(value);
    if (key == "queue") record.queue = json::text_of(value);
    if (key == "worker") record.worker = json::text_of(value);
    if (key == "message") record.message = json::text_of(value);
    if (key == "due") record.due = json::number_of<unix_ms>(value);
    if (key == "running") record.running = value == "true";
    if (key == "left") record.left = value == "true";
    if (key == "interrupted") record.interrupted = json::text_of(value);
    if (key != "ended") continue;
    for (json::element_scanner each(value); each.next();) record.ended.push_back(read_start(each.raw_value()));
  }
  record.lines = data;
  return record;
}

std::string_view member_of(std::string_view line, std::string_view name) {
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == name) return members.raw_value();
  }
  return {};
}

void read_job_lines(std::string_view message_id, std::string_view lines,
                    const std::function<void(const std::string&, std::string_view)>& each) {
  for (std::uint32_t place = 1; !lines.empty(); ++place) {
    const std::string_view line = json::take_line(lines);
    if (line.empty()) continue;
    // The `id` of a foreign object is only a label.
    const bool has_id = line.find(R"("id")") != std::string_view::npos && !member_of(line, "task").empty();
    const std::string id = has_id ? json::text_of(member_of(line, "id")) : std::string();
    each(id.empty() ? make_job_id(message_id, place) : id, line);
  }
}

}  // namespace leveret::core
