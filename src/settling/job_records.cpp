#include "settling/job_records.hpp"

#include <algorithm>
#include <map>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "codec/shortened.hpp"
#include "gates/commands.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

/// The lines in a message whose jobs have the same first message.
struct related_lines {
  std::uint32_t first = UINT32_MAX;  ///< their lowest number there
  std::uint32_t last = 0;
  std::string text;
};

std::map<std::string, related_lines> by_first_message(const message& m, line_returner& returner) {
  std::map<std::string, related_lines> found;
  const std::string_view all = m.data.view();
  const std::vector<std::uint32_t> offsets = split_lines(all);
  for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = all.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    const job_identity who = returner.identify(m, line, i);
    related_lines& lines = found[std::string(who.result_id)];
    lines.first = std::min(lines.first, who.result_line);
    lines.last = std::max(lines.last, who.result_line);
    lines.text.append(line).push_back('\n');
  }
  return found;
}

json_writer begin_head(unix_ms now, std::string_view queue) {
  json_writer head;
  head.begin_object();
  head.member("time").integer(now);
  head.member("queue").string_lossy(queue);
  return head;
}

std::string record_of(json_writer& head, std::string_view lines) {
  head.end_object();
  std::string data;
  data.reserve(head.text().size() + 1 + std::min(lines.size(), kBatchBytes));
  append_shortened(data.append(head.text()).append("\n"), lines);
  return data;
}

/// Threads take turns, so each has a start for every few lines. This joins them without sorting.
std::vector<result_chunk::start> joined_starts(const result_chunk& chunk) {
  constexpr unix_ms kNotEnded = -1;
  std::vector<unix_ms> times(std::size_t{chunk.last_line} - chunk.first_line + 1, kNotEnded);
  for (const result_chunk::start& each : chunk.starts) {
    std::fill_n(times.begin() + (each.line - chunk.first_line), each.count, each.time);
  }
  std::vector<result_chunk::start> joined;
  for (std::uint32_t i = 0; i < times.size(); ++i) {
    if (times[i] == kNotEnded) continue;
    if (i == 0 || times[i - 1] != times[i]) joined.push_back({chunk.first_line + i, 0, times[i]});
    ++joined.back().count;
  }
  return joined;
}

void write_starts(json_writer& head, const std::vector<result_chunk::start>& starts) {
  head.begin_array();
  for (const result_chunk::start& each : starts) {
    head.begin_array();
    head.uinteger(each.line);
    head.uinteger(each.count);
    head.integer(each.time);
    head.end_array();
  }
  head.end_array();
}

void record_move(settlement& s, const message& to, bool with_lines, unix_ms now, line_returner& returner) {
  for (const auto& [first_message, lines] : by_first_message(to, returner)) {
    json_writer head = begin_head(now, to.queue);
    head.member("message").string_lossy(to.id);
    head.member("due").integer(to.due);
    const std::string_view text = with_lines ? std::string_view(lines.text) : std::string_view();
    s.records.push_back(record_chunk(first_message, lines.first, lines.last, record_of(head, text)));
  }
}

}  // namespace

void record_ends(settlement& s, const work& w, std::set<std::string>& recorded, const std::string& worker, unix_ms now,
                 line_returner& returner) {
  constexpr std::size_t kFewStarts = 16;
  const message& m = w.what().msg;
  std::map<std::string, related_lines> others;
  for (const result_chunk& chunk : s.results) {
    if (chunk.starts.empty()) continue;                           // the codec has refused its line
    const bool is_last = s.final && &chunk == &s.results.back();  // usually the only one, which saves a node
    std::string_view lines;
    if (is_last ? recorded.count(chunk.id) == 0 : recorded.insert(chunk.id).second) {
      const bool is_whole = chunk.id == m.id || w.lines() == 1;
      if (!is_whole && others.empty()) others = by_first_message(m, returner);
      lines = is_whole ? m.data.view() : std::string_view(others[chunk.id].text);
    }
    json_writer head = begin_head(now, m.queue);
    head.member("worker").string_lossy(worker);
    (void)head.key("ended");
    if (chunk.starts.size() > kFewStarts && chunk.last_line - chunk.first_line < w.lines()) {
      write_starts(head, joined_starts(chunk));
    } else {
      write_starts(head, chunk.starts);
    }
    s.records.push_back(record_chunk(chunk.id, chunk.first_line, chunk.last_line, record_of(head, lines)));
  }
}

void record_moves(settlement& s, const message& from, bool with_lines, unix_ms now, line_returner& returner) {
  for (const message& to : s.publish) {
    // The job of an unknown task returns to its queue hundreds of times.
    if (to.id != from.id && to.find_header(kHeaderUnknownSince) == nullptr) {
      record_move(s, to, with_lines, now, returner);
    }
  }
  if (!s.gates) return;
  for (const parked_message& parked : s.gates->parked) {
    message to = parked.msg;
    to.due = 0;  // it may leave its gate at any time
    record_move(s, to, with_lines, now, returner);
  }
}

void record_left(transport& broker, const message& m, unix_ms time, line_returner& returner) {
  if (broker.how_it_is().state == health_state::connecting) return;
  std::vector<result_chunk> records;
  for (const auto& [first_message, lines] : by_first_message(m, returner)) {
    json_writer head = begin_head(time, m.queue);
    head.member("left").boolean(true);
    records.push_back(record_chunk(first_message, lines.first, lines.last, record_of(head, {})));
  }
  broker.results()->keep_results(std::move(records), [](const maybe_failure&) {});  // reports expire by themselves
}

void record_interruption(settlement& s, const failed_line& cancelled, std::string_view queue, unix_ms now) {
  std::string_view first_message;
  std::uint32_t line = 0;
  if (cancelled.error.empty() || !split_job_id(cancelled.id, first_message, line)) return;
  json_writer head = begin_head(now, queue);
  head.member("interrupted").string_lossy(cancelled.error);
  s.records.push_back(record_chunk(first_message, line, line, record_of(head, {})));
}

}  // namespace leveret::core
