#include "transports/early_ends.hpp"

#include <algorithm>
#include <map>
#include <set>
#include <utility>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/notices.hpp"
#include "codec/result_lines.hpp"
#include "codec/shortened.hpp"
#include "message/ids.hpp"
#include "message/packer.hpp"
#include "message/queue_names.hpp"
#include "transports/markers.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

/// The jobs that end and have the same first message, by their lines there.
using jobs_by_line = std::map<std::uint32_t, const waiting_job*>;

/// Calls `visit` with the first line and the length of each run of consecutive lines.
template <class Visit>
void for_each_run(const jobs_by_line& jobs, const Visit& visit) {
  for (auto next = jobs.begin(); next != jobs.end();) {
    const std::uint32_t first = next->first;
    std::uint32_t count = 0;
    for (; next != jobs.end() && next->first == first + count; ++next) ++count;
    visit(first, count);
  }
}

result_chunk cancelled_results(const message& m, const std::string& first_message, const jobs_by_line& jobs) {
  result_chunk chunk{first_message, m.reply, jobs.begin()->first, jobs.rbegin()->first, {}};
  for_each_run(jobs, [&chunk](std::uint32_t first, std::uint32_t count) {
    chunk.data.append(R"({"line":)").append(std::to_string(first));
    if (count > 1) chunk.data.append(R"(,"count":)").append(std::to_string(count));
    chunk.data.append(R"(,"state":"cancelled"})").push_back('\n');
  });
  mark_result(chunk, m);
  chunk.correlation = m.correlation();
  return chunk;
}

result_chunk record_of_ends(const message& m, const std::string& first_message, const jobs_by_line& jobs, unix_ms now) {
  json_writer head;
  head.begin_object();
  head.member("time").integer(now);
  head.member("queue").string_lossy(m.queue);
  head.member("ended").begin_array();
  for_each_run(jobs, [&head](std::uint32_t first, std::uint32_t count) {
    head.raw_trusted("[" + std::to_string(first) + "," + std::to_string(count) + ",0]");
  });
  head.end_array();
  head.end_object();
  std::string lines;
  const bool may_move = std::all_of(jobs.begin(), jobs.end(), [](const auto& job) { return job.second->may_move(); });
  std::uint32_t position = 1;
  for (const auto& [line, job] : jobs) {
    if (may_move) {
      append_with_id(lines, *job);
      continue;
    }
    for (; first_message == m.id && position < line; ++position) lines.push_back('\n');
    lines.append(job->text).push_back('\n');
    ++position;
  }
  std::string data = head.text() + '\n';
  append_shortened(data, lines);
  return record_chunk(first_message, jobs.begin()->first, jobs.rbegin()->first, std::move(data));
}

std::vector<message> cancelled_notices(const message& m, const std::vector<waiting_job>& jobs, unix_ms now) {
  const std::string* const queue = m.find_header(kHeaderEnded);
  if (queue == nullptr || queue->empty()) return {};
  const std::string came_from = base_queue(m.queue);
  packer lines;
  notice_writer writer;
  for (const waiting_job& job : jobs) {
    if (!job.ends) continue;
    ended_job ended;
    ended.id = job.line_id();
    ended.task = job.task;
    ended.queue = came_from;
    ended.state = "cancelled";
    ended.attempts = job.retry_count;
    ended.ended = now;
    if (!job.task.empty()) ended.line = job.text;
    if (writer.add(ended)) continue;
    lines.add(writer.take());
    static_cast<void>(writer.add(ended));  // always fits: it is the first
  }
  lines.add(writer.take());
  std::vector<message> notices;
  for (const packed& batch : lines.take()) {
    message& notice = notices.emplace_back();
    notice.id = make_message_id(now, system_random());
    notice.queue = *queue;
    notice.data = body(batch.lines);
    notice.jobs = batch.jobs;
  }
  return notices;
}

}  // namespace

std::vector<waiting_job> jobs_of(const message& m) {
  thread_local line_codec codec;
  const std::string_view all = m.data.view();
  const std::vector<std::uint32_t> offsets = split_lines(all);
  std::vector<waiting_job> jobs(offsets.size() - 1);
  decoded_job decoded;
  refused_line why;
  for (std::uint32_t i = 0; i < jobs.size(); ++i) {
    waiting_job& job = jobs[i];
    job.text = all.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    std::string_view first_message = m.id;
    job.line = i + 1;
    if (codec.decode(job.text, decoded, why) && !decoded.foreign) {
      job.task = decoded.task;
      job.retry_count = decoded.retry_count;
      if (!decoded.id.empty() && !split_job_id(decoded.id, first_message, job.line)) {
        job.own_id = decoded.id;
        first_message = m.id;
        job.line = i + 1;
      }
    }
    job.message_id = first_message;
    job.id = make_job_id(first_message, job.line);
  }
  return jobs;
}

void append_with_id(std::string& to, const waiting_job& job) {
  to.append(job.task.empty() ? job.text : rewrite_line(job.text, job.line_id(), job.retry_count, nullptr))
      .push_back('\n');
}

early_end end_cancelled(const message& m, const std::vector<waiting_job>& jobs, bool with_records, unix_ms now) {
  early_end end{{m}, {}};
  std::map<std::string, jobs_by_line> ending;
  std::string others;
  std::uint32_t left = 0;
  for (const waiting_job& job : jobs) {
    if (job.ends) {
      ending[job.message_id][job.line] = &job;
    } else {
      append_with_id(others, job);
      ++left;
    }
  }
  if (ending.empty()) return end;
  if (left > 0) {
    message& rest = end.change.rest.emplace(m);
    rest.data = body(others);
    rest.jobs = left;
  }
  for (const auto& [first_message, some] : ending) {
    if (with_records && !m.reply.empty()) end.change.results.push_back(record_of_ends(m, first_message, some, now));
    end.change.results.push_back(cancelled_results(m, first_message, some));
  }
  end.change.notices = cancelled_notices(m, jobs, now);
  if (const std::string* const steps = m.find_header(kHeaderSteps); steps != nullptr && jobs.size() == 1) {
    end.finished.push_back(*steps);
    // A chosen id is free now, so the next job may be told something.
    if (first_since_of_gate(*steps) == 0) end.finished.push_back(told_gate(jobs.front().id));
  }
  return end;
}

early_end end_purged(const message& m, unix_ms now, const std::vector<result_chunk>& stored) {
  if (m.reply.empty() && m.headers.empty()) return {{m}, {}};
  std::vector<waiting_job> jobs = jobs_of(m);
  std::map<std::pair<std::string, unix_ms>, job_result> ended;  // with `id_since`, if the id is a chosen one
  for (result_chunk chunk : stored) {
    const unix_ms mark = take_mark(chunk);
    read_results(chunk.data, [&](std::uint32_t line, const job_result& result) {
      job_result& known = ended.try_emplace({make_job_id(chunk.id, line), mark}, result).first->second;
      if (replaces_result(result.state, known.state)) known = result;
    });
  }
  std::vector<dead_job> dead;
  for (waiting_job& job : jobs) {
    const auto found = ended.find({job.id, is_unique_id(job.message_id) ? 0 : id_since(job.text)});
    job.ends = found == ended.end() || found->second.state == job_state::pending;
    if (job.ends || found->second.state != job_state::dead) continue;
    const job_result& why = found->second;
    std::string record =
        dead_record(job.line_id(), job.task, base_queue(m.queue), why.reason, why.error, nullptr, job.text);
    dead.push_back(dead_job_of(m, job.line_id(), std::move(record), now));
  }
  early_end end = end_cancelled(m, jobs, false, now);
  end.dead = std::move(dead);
  if (m.reply.empty()) end.change.results.clear();
  return end;
}

std::vector<std::string> ids_of_ends(const message& m) {
  std::set<std::string> ids{marker_name("ended", m)};
  if (!m.reply.empty() && is_unique_id(m.id)) {
    for (waiting_job& job : jobs_of(m)) ids.insert(std::move(job.message_id));
  }
  return {ids.begin(), ids.end()};
}

result_chunk record_of_end(const message& m, const waiting_job& job, unix_ms now) {
  return record_of_ends(m, job.message_id, {{job.line, &job}}, now);
}

}  // namespace leveret::core
