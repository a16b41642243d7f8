#include "pools/result_collector.hpp"

#include <algorithm>

#include "codec/codec.hpp"
#include "handlers/attempt.hpp"

namespace leveret::core {
namespace {

/// Longer results get their own lines, because naming the line adds little to them. So do arrays and objects, which
/// would be one level too deep inside a run.
constexpr std::size_t kShort = 256;
/// The approximate length of a run's text.
constexpr std::size_t kRunBytes = std::size_t{64} << 10;
/// Looks for runs only if at least one in this many lines has a result.
constexpr std::size_t kSparse = 4;
constexpr std::string_view kNothing = "null";
/// At least this many empty results in a row are written as a count, because that is shorter.
constexpr std::size_t kManyNothings = 8;

bool is_short(std::string_view json) { return json.size() <= kShort && json.front() != '[' && json.front() != '{'; }

/// `null,` repeated `count` times, which must be below kManyNothings.
std::string_view few_nothings(std::size_t count) {
  constexpr std::string_view kText = "null,null,null,null,null,null,null,";
  static_assert(kText.size() == (kManyNothings - 1) * (kNothing.size() + 1));
  return kText.substr(0, count * (kNothing.size() + 1));
}

/// Adds a chunk, and splits it between lines if it is too long. Each part names the lines of the whole chunk, because
/// these are only bounds.
void add_chunk(std::vector<result_chunk>& to, result_chunk chunk) {
  const std::string_view all = chunk.data;
  std::size_t begin = 0;
  while (all.size() - begin > kChunkBytes) {
    std::size_t end = all.rfind('\n', begin + kChunkBytes - 1) + 1;
    if (end <= begin) end = all.find('\n', begin) + 1;  // a single line that is longer
    to.push_back({chunk.id, chunk.reply, chunk.first_line, chunk.last_line, std::string(all.substr(begin, end - begin)),
                  chunk.starts});
    begin = end;
  }
  if (begin == all.size()) return;
  chunk.data.erase(0, begin);
  to.push_back(std::move(chunk));
}

}  // namespace

result_collector::part& result_collector::part_of(std::string_view id) {
  if (id == own_id_) return own_;
  for (auto it = others_.rbegin(); it != others_.rend(); ++it) {
    if (it->id == id) return *it;
  }
  part& fresh = others_.emplace_back();
  fresh.id = id;
  return fresh;
}

std::string& result_collector::lines_of(part& p, std::uint32_t line) {
  p.first_line = std::min(p.first_line, line);
  p.last_line = std::max(p.last_line, line);
  return p.lines;
}

void result_collector::add_to(part& p, std::uint32_t line, std::string_view json) {
  const bool nothing = json.empty() || json == kNothing;
  if (!nothing && (!is_short(json) || p.bytes >= UINT32_MAX - kShort)) {
    append_result(lines_of(p, line), line, json);
    return;
  }
  if (p.runs.empty() || !p.runs.back().goes_on(line, nothing)) {
    p.runs.push_back({line, 0, static_cast<std::uint32_t>(p.bytes), nothing});
  }
  run& last = p.runs.back();
  ++last.count;
  if (nothing) return;
  if (p.texts.size() - p.bytes <= kShort) p.texts.resize(2 * p.texts.size() + 4 * kShort);
  json.copy(&p.texts[p.bytes], json.size());
  p.bytes += json.size();
  p.texts[p.bytes++] = ',';
  last.end = static_cast<std::uint32_t>(p.bytes);
}

void result_collector::add_failure(std::string_view id, std::uint32_t line, const failed_line& failure,
                                   std::string_view dead_reason, std::uint32_t attempts) {
  if (failure.fate == line_fate::dead) {
    add_dead(id, line, dead_reason, failure.error, attempts);
  } else if (failure.fate == line_fate::expired) {
    add_expired(id, line, failure.error, attempts);
  } else if (failure.fate == line_fate::cancelled) {
    add_cancelled(id, line);
  } else {
    return;
  }
  add_start(part_of(id), line, failure.started);
}

void result_collector::add_dead(std::string_view id, std::uint32_t line, std::string_view reason,
                                std::string_view error, std::uint32_t attempts) {
  append_dead_result(lines_of(part_of(id), line), line, reason, error, attempts);
}

void result_collector::add_expired(std::string_view id, std::uint32_t line, std::string_view error,
                                   std::uint32_t attempts) {
  append_expired_result(lines_of(part_of(id), line), line, error, attempts);
}

void result_collector::add_cancelled(std::string_view id, std::uint32_t line) {
  append_cancelled_result(lines_of(part_of(id), line), line);
}

/// Puts each run in its place instead of sorting them: threads take turns, and sorting would cost more than their jobs.
/// Returns false, and writes nothing, if a line has two results.
bool result_collector::write_in_order(std::string& out, const std::vector<told_run>& told, std::uint32_t first,
                                      std::uint32_t last, std::size_t bytes) {
  std::vector<std::uint32_t> places(std::size_t{last} - first + 1);  // where each run begins: its number, starting at 1
  for (std::size_t i = 0; i < told.size(); ++i) places[told[i].line - first] = static_cast<std::uint32_t>(i + 1);
  const auto next = [&](std::size_t at) {
    while (at < places.size() && places[at] == 0) ++at;
    return at;
  };
  std::size_t seen = 0;  // without runs that begin in the same place as another one, or inside it
  for (std::size_t at = next(0); at < places.size(); at = next(at)) {
    at += told[places[at] - 1].count;
    ++seen;
  }
  if (seen != told.size()) return false;
  const auto nothings_from = [&](std::size_t at) {
    const std::size_t begin = at;
    while (at < places.size() && places[at] != 0 && told[places[at] - 1].text.empty()) at += told[places[at] - 1].count;
    return at - begin;
  };
  const auto line_at = [&](std::size_t at) { return first + static_cast<std::uint32_t>(at); };
  std::string text(bytes, '\0');  // of runs without gaps in between
  for (std::size_t at = next(0); at < places.size(); at = next(at)) {
    const std::size_t begin = at;
    if (const std::size_t many = nothings_from(at); many >= kManyNothings) {
      append_nothings(out, line_at(begin), many);
      at += many;
      continue;
    }
    std::size_t size = 0;
    while (at < places.size() && places[at] != 0 && size < kRunBytes) {
      const std::size_t nothings = nothings_from(at);
      if (nothings >= kManyNothings) break;
      const told_run& one = told[places[at] - 1];
      const std::string_view json = nothings != 0 ? few_nothings(nothings) : one.text;
      size += json.copy(&text[size], json.size());
      at += nothings != 0 ? nothings : one.count;
    }
    append_results(out, line_at(begin), std::string_view(text).substr(0, size), at - begin);
  }
  return true;
}

result_chunk result_collector::write_chunk(std::string_view id, std::string_view reply,
                                           const std::vector<const part*>& parts) {
  result_chunk out;
  out.id = id;
  out.reply = reply;
  out.first_line = UINT32_MAX;
  std::size_t runs = 0;
  for (const part* p : parts) runs += p->runs.size();
  std::vector<told_run> told;
  told.reserve(runs);
  std::uint32_t first = UINT32_MAX;
  std::uint32_t last = 0;
  std::size_t count = 0;
  std::size_t bytes = 0;
  for (const part* p : parts) {
    out.data += p->lines;
    out.starts.insert(out.starts.end(), p->starts.begin(), p->starts.end());
    out.first_line = std::min(out.first_line, p->first_line);
    out.last_line = std::max(out.last_line, p->last_line);
    std::size_t begin = 0;
    for (const run& r : p->runs) {
      told.push_back({r.line, r.count, std::string_view(p->texts).substr(begin, r.end - begin)});
      begin = r.end;
      first = std::min(first, r.line);
      last = std::max(last, r.line + r.count - 1);
      count += r.count;
      bytes += told.back().text.size();
      if (r.nothings && r.count < kManyNothings) bytes += few_nothings(r.count).size();
    }
  }
  if (told.empty()) return out;
  out.first_line = std::min(out.first_line, first);
  out.last_line = std::max(out.last_line, last);
  if (std::size_t{last} - first >= kSparse * count || !write_in_order(out.data, told, first, last, bytes)) {
    for (const told_run& r : told) {
      r.text.empty() ? append_nothings(out.data, r.line, r.count) : append_results(out.data, r.line, r.text, r.count);
    }
  }
  return out;
}

std::vector<result_chunk> result_collector::write(const std::vector<result_collector>& all) {
  struct gathered {
    std::string_view id;
    std::string_view reply;
    std::vector<const part*> parts;
  };
  std::vector<gathered> messages;
  const auto gather = [&](std::string_view id, std::string_view reply, const part& p) {
    if (p.lines.empty() && p.runs.empty()) return;
    const auto same =
        std::find_if(messages.begin(), messages.end(), [&](const gathered& other) { return other.id == id; });
    if (same == messages.end()) {
      messages.push_back({id, reply, {&p}});
    } else {
      same->parts.push_back(&p);
    }
  };
  for (const result_collector& one : all) {
    gather(one.own_id_, one.reply_, one.own_);
    for (const part& p : one.others_) gather(p.id, one.reply_, p);
  }
  std::vector<result_chunk> out;
  out.reserve(messages.size());
  for (const gathered& m : messages) add_chunk(out, write_chunk(m.id, m.reply, m.parts));
  return out;
}

std::vector<result_chunk> merge_chunks(std::vector<result_chunk> chunks) {
  std::vector<result_chunk> all;
  for (result_chunk& chunk : chunks) {
    // The newest chunk of that message, because the first result of a line is valid.
    const auto same =
        std::find_if(all.rbegin(), all.rend(), [&](const result_chunk& other) { return other.id == chunk.id; });
    if (same == all.rend() || same->data.size() + chunk.data.size() > kChunkBytes) {
      all.push_back(std::move(chunk));
    } else {
      same->first_line = std::min(same->first_line, chunk.first_line);
      same->last_line = std::max(same->last_line, chunk.last_line);
      same->data += chunk.data;
      same->starts.insert(same->starts.end(), chunk.starts.begin(), chunk.starts.end());
    }
  }
  return all;
}

}  // namespace leveret::core
