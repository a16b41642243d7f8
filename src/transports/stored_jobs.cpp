#include "transports/stored_jobs.hpp"

#include <algorithm>
#include <vector>

#include "codec/caught.hpp"
#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "codec/result_lines.hpp"
#include "codec/scanner.hpp"
#include "gates/turns.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// Appends what a line of results says about the jobs from `first` up to `behind`. `values` are its `results`, from
/// that of `first` on, or null.
void append_part(std::string& to, std::string_view text, const std::string_view* values, std::uint64_t first,
                 std::uint64_t behind) {
  if (first == behind) return;
  if (values != nullptr) {
    std::string joined;
    for (std::uint64_t i = 0; i < behind - first; ++i) joined.append(values[i]).push_back(',');
    return append_results(to, static_cast<std::uint32_t>(first), joined, behind - first);
  }
  to.append(R"({"line":)").append(std::to_string(first));
  if (behind - first > 1) to.append(R"(,"count":)").append(std::to_string(behind - first));
  for (json::member_scanner members(text); members.next();) {
    if (members.key() == "line" || members.key() == "count" || members.key() == "results") continue;
    to.append(",").append(members.raw_key()).append(":").append(members.raw_value());
  }
  to.append("}\n");
}

/// The line in `message_id` of a record's job. 0 if it is from another message.
std::uint32_t number_in_record(std::string_view line, std::uint32_t position, std::string_view message_id) {
  bool is_job = false;
  std::string id;
  for (json::member_scanner members(line); members.next();) {
    is_job = is_job || members.key() == "task";
    if (members.key() == "id" && !json::unescape(members.raw_value(), id)) id.clear();
  }
  std::string_view root;
  std::uint32_t number = 0;
  if (!is_job || !split_job_id(id, root, number)) return position;
  return root == message_id ? number : 0;
}

}  // namespace

std::string without_results(std::string_view results, const chosen_lines& lines) {
  std::string out;
  while (!results.empty()) {
    const std::string_view text = json::take_line(results);
    const result_line line = read_result_line(text);
    std::vector<std::string_view> values;
    if (!line.results.empty()) {
      for (json::element_scanner each(line.results); each.next();) values.push_back(each.raw_value());
    }
    // A note has the count 0, but is about its job.
    const std::uint64_t jobs = values.empty() ? std::max(line.count.value_or(1), 1u) : values.size();
    const std::uint64_t behind = line.number + jobs;
    auto chosen = lines.lower_bound(line.number);
    if (chosen == lines.end() || chosen->first >= behind) {
      out.append(text).push_back('\n');
      continue;
    }
    std::uint64_t next = line.number;
    const auto append_up_to = [&](std::uint64_t end) {
      append_part(out, text, values.empty() ? nullptr : values.data() + (next - line.number), next, end);
    };
    for (; chosen != lines.end() && chosen->first < behind; ++chosen) {
      append_up_to(chosen->first);
      out.append(R"({"line":)")
          .append(std::to_string(chosen->first))
          .append(R"(,"count":0,"state":"erased"})"
                  "\n");
      next = std::uint64_t{chosen->first} + 1;
    }
    append_up_to(behind);
  }
  return out;
}

std::string without_lines(const result_chunk& record, std::string_view message_id, const chosen_lines& lines) {
  std::string_view rest = record.data;
  const bool is_of_one = record.first_line == record.last_line;
  bool has_own_line = false;  // the record of a start has no positions
  std::string out;
  for (json::member_scanner head(json::take_line(rest)); head.next();) {
    has_own_line = has_own_line || head.key() == "running";
    const bool is_error = head.key() == "interrupted" || head.key() == "ended_error";
    if (is_error && is_of_one && lines.count(record.first_line) != 0) continue;
    out.append(out.empty() ? "{" : ",").append(head.raw_key()).append(":").append(head.raw_value());
  }
  if (out.empty()) return record.data;
  out.append("}\n");
  for (std::uint32_t position = 1; !rest.empty(); ++position) {
    const std::string_view line = json::take_line(rest);
    const auto chosen = lines.find(has_own_line ? record.first_line : number_in_record(line, position, message_id));
    if (chosen == lines.end() || id_since(line) > chosen->second) out.append(line);
    out.push_back('\n');
  }
  if (record.data.back() != '\n') out.pop_back();
  return out;
}

dead_members read_dead_record(std::string_view record) {
  dead_members dead;
  for (json::member_scanner members(record); members.next();) {
    const std::string& key = members.key();
    std::string* const text = key == "task"    ? &dead.task
                              : key == "body"  ? &dead.line
                              : key == "reply" ? &dead.reply
                              : key == "ended" ? &dead.ended
                                               : nullptr;
    if (text != nullptr && !json::unescape(members.raw_value(), *text)) text->clear();
    if (key == "correlation_id") dead.correlation = json::text_of(members.raw_value());
    if (key != "attempts") continue;
    for (json::element_scanner each(members.raw_value()); each.next();) ++dead.attempts;
  }
  return dead;
}

dead_job dead_job_of(const message& m, std::string id, std::string record, unix_ms now) {
  add_reply_to_record(record, m.reply);
  add_correlation_to_record(record, m.correlation());
  // With a task, a worker has put them into the job, or has ignored them because it has signing keys.
  const std::string* const headers = m.find_header(kHeaderPlain);
  if (headers != nullptr && member_of(record, "task") == R"("")") add_headers_to_record(record, *headers);
  if (const std::string* const queue = m.find_header(kHeaderEnded)) add_ended_to_record(record, *queue);
  if (const std::string* const most = m.find_header(kHeaderMaxCrashes)) add_max_crashes_to_record(record, *most);
  add_turn_to_record(record, turn_of(m));
  add_time_to_record(record, now);
  return {base_queue(m.queue), std::move(id), std::move(record)};
}

parked_message waiting_for_turn(const message& m) {
  std::string_view data = m.data.view();
  const std::string_view line = json::take_line(data);
  const std::string id = json::text_of(member_of(line, "id"));
  return {m, id.empty() ? make_job_id(m.id, 1) : id, cancellable_since(line), {turn_of(m), permit_wait{}}, {m.id, 1}};
}

}  // namespace leveret::core
