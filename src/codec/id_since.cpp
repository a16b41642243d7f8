#include "codec/id_since.hpp"

#include <charconv>
#include <unordered_map>
#include <utility>

#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

constexpr std::string_view kSinceField = R"(,"id_since":)";

/// 0 unless all of `digits` is an integer.
unix_ms time_in(std::string_view digits) noexcept {
  unix_ms time = 0;
  const auto read = std::from_chars(digits.data(), digits.data() + digits.size(), time);
  return read.ptr == digits.data() + digits.size() ? time : 0;
}

void append_since(std::string& object, unix_ms time) {
  const std::size_t end = object.rfind('}');
  if (end != std::string::npos) object.insert(end, std::string(kSinceField) + std::to_string(time));
}

/// When the job was replayed, if `data` is the note of that. Otherwise 0.
unix_ms time_of_replay(std::string_view data) {
  constexpr std::string_view kNote = R"({"line":1,"count":0,"state":"replayed","message":")";
  if (data.rfind(kNote, 0) != 0) return 0;
  data.remove_prefix(kNote.size());
  return time_of(data.substr(0, data.find('"')));
}

}  // namespace

unix_ms id_since(std::string_view line) {
  if (line.find(R"("id_since")") == std::string_view::npos) return 0;  // much faster than the scanner
  return time_in(member_of(line, "id_since"));
}

void set_id_since(std::string& line, unix_ms time) {
  bool foreign = true;
  std::string_view old;
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "task") foreign = false;
    if (members.key() == "id_since") old = members.raw_value();
  }
  if (foreign) return;
  if (old.empty()) {
    append_since(line, time);
  } else {
    line.replace(static_cast<std::size_t>(old.data() - line.data()), old.size(), std::to_string(time));
  }
}

unix_ms first_since(std::string_view job_id, std::string_view line) {
  if (is_unique_id(job_id.substr(0, job_id.rfind('/')))) return 0;
  const std::string_view first = member_of(line, "first_since");
  return first.empty() ? id_since(line) : time_in(first);
}

void renew_id_since(std::string_view job_id, std::string& line, unix_ms time) {
  const bool is_job = !member_of(line, "task").empty();
  const bool has_first = is_unique_id(job_id.substr(0, job_id.rfind('/'))) || !member_of(line, "first_since").empty();
  if (is_job && !has_first) line.insert(line.rfind('}'), R"(,"first_since":)" + std::to_string(id_since(line)));
  set_id_since(line, time);
}

void mark_result(result_chunk& result, const message& m) {
  if (m.jobs > 1 || is_unique_id(result.id)) return;
  if (const unix_ms since = id_since(m.data.view()); since != 0) append_since(result.data, since);
}

unix_ms take_mark(result_chunk& result) {
  constexpr std::string_view kEnd = "}\n";
  // The field in a record belongs to a job's line. Not `is_record`, because Redis keeps no address.
  if (is_unique_id(result.id) || result.id.rfind(record_id({}), 0) == 0) return 0;
  const std::size_t at = result.data.rfind(kSinceField);
  if (at == std::string::npos) return 0;
  std::string_view rest = std::string_view(result.data).substr(at + kSinceField.size());
  if (rest.size() <= kEnd.size()) return 0;
  rest.remove_suffix(kEnd.size());
  const unix_ms since = time_in(rest);  // 0 if the name is that of a member of the job's result
  if (since != 0) result.data.erase(at, kSinceField.size() + rest.size());
  return since;
}

void drop_earlier_ends(std::vector<result_chunk>& results) {
  std::unordered_map<std::string, unix_ms> current;
  std::unordered_map<std::string, unix_ms> replayed;
  std::vector<result_chunk> kept;
  kept.reserve(results.size());
  for (result_chunk& result : results) {
    if (const unix_ms since = take_mark(result); since != 0) {
      // Only the note of a send makes earlier jobs obsolete. A replayed job may exist beside one that was sent later.
      unix_ms& newest = current[result.id];
      if (result.data.rfind(R"({"line":1,"count":0,"state":"replayed")", 0) == 0) newest = since;
      if (since < newest) continue;
      // A cancellation frees the id for a replay before a worker drops the cancelled job.
      if (since < replayed[result.id] && result.data.rfind(R"({"line":1,"state":"cancelled")", 0) == 0) continue;
    } else if (const unix_ms time = time_of_replay(result.data); time != 0) {
      replayed[result.id] = time;
    }
    kept.push_back(std::move(result));
  }
  results = std::move(kept);
}

}  // namespace leveret::core
