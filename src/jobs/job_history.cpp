#include "jobs/job_history.hpp"

#include <algorithm>
#include <set>
#include <utility>

#include "codec/id_since.hpp"
#include "codec/record_lines.hpp"
#include "codec/result_lines.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

using histories = std::map<std::uint32_t, job_history>;

template <class Visit>
void for_lines(histories& jobs, std::uint32_t first, std::uint64_t end, const Visit& visit) {
  for (auto at = jobs.lower_bound(first); at != jobs.end() && at->first < end; ++at) visit(at->second.view);
}

void add_result(job_view& job, const job_result& end) {
  if (!replaces_result(end.state, job.state)) return;
  job.state = end.state;
  job.erased = end.state == job_state::unknown;
  job.traced = !job.erased;
  job.result = end.result;
  job.reason = end.reason;
  job.error = end.error;
  job.attempts = end.attempts;
  if (end.state == job_state::pending) job.sent_in = end.message;
}

/// Only a result says how a job has finished, so records change the state only before that.
void set_recorded_state(job_view& job, job_state state, unix_ms time) {
  if (!is_finished(job.state)) job.state = state;
  job.recorded = time;
  job.traced = true;
}

void add_record(histories& jobs, const std::string& message, const result_chunk& chunk, std::size_t index) {
  const job_record record = read_record(chunk.data);
  std::set<std::uint32_t> earlier;  // lines of jobs whose id was used again since
  read_job_lines(message, record.lines, [&](const std::string& text, std::string_view line) {
    const job_id id = record.running ? job_id{message, chunk.first_line} : job_id::stored(text);
    const auto found = id.message == message ? jobs.find(id.line) : jobs.end();
    if (found == jobs.end()) return;
    job_view& job = found->second.view;
    if (job.erased || id_since(line) < time_of(job.sent_in)) {
      earlier.insert(id.line);
      return;
    }
    found->second.record = index;
    job.line = line;
    job.queue = record.queue;
    if (record.running) {
      set_recorded_state(job, job_state::running, record.time);
      if (is_finished(job.state)) return;  // a job that is cancelled in a later wait has no other record
      job.worker = record.worker;
      job.started = record.time;
      job.due = job.finished = 0;
    } else if (!record.message.empty()) {
      const bool is_delayed = record.due > wall_clock_now();
      set_recorded_state(job, is_delayed ? job_state::scheduled : job_state::queued, record.time);
      job.worker.clear();
      job.due = is_delayed ? record.due : 0;
      job.started = job.finished = 0;
    }
  });
  for (const result_chunk::start& run : record.ended) {
    for_lines(jobs, run.line, std::uint64_t{run.line} + run.count, [&](job_view& job) {
      if (job.line.empty() || earlier.count(job.id.line) != 0) return;
      set_recorded_state(job, job_state::pending, record.time);
      job.worker = record.worker;
      job.due = 0;
      job.started = run.time;
      job.finished = record.time;
    });
  }
  if (record.message.empty() && record.interrupted.empty() && !record.left) return;
  for_lines(jobs, chunk.first_line, std::uint64_t{chunk.last_line} + 1, [&](job_view& job) {
    if (record.left) job.recorded = std::max(job.recorded, record.time);
    if (!record.message.empty()) job.moves.push_back(record.message);
    if (!record.interrupted.empty() && record.time >= time_of(job.sent_in)) job.interrupted = record.interrupted;
  });
}

}  // namespace

std::map<std::string, stored_chunks> by_message(std::vector<result_chunk> chunks) {
  const std::string prefix = record_id({});  // not `is_record`, because Redis keeps no address
  std::map<std::string, stored_chunks> sorted;
  for (result_chunk& chunk : chunks) {
    const bool is_result = chunk.id.rfind(prefix, 0) != 0;
    stored_chunks& stored = sorted[chunk.id.substr(is_result ? 0 : prefix.size())];
    (is_result ? stored.results : stored.records).push_back(std::move(chunk));
  }
  return sorted;
}

histories read_histories(const std::string& message, const stored_chunks& stored,
                         const std::vector<std::uint32_t>& lines) {
  histories jobs;
  for (const std::uint32_t line : lines) jobs[line].view.id = {message, line};
  for (const result_chunk& chunk : stored.results) {
    read_results(chunk.data, [&jobs](std::uint32_t line, const job_result& end) {
      if (const auto found = jobs.find(line); found != jobs.end()) add_result(found->second.view, end);
    });
  }
  for (std::size_t i = 0; i < stored.records.size(); ++i) add_record(jobs, message, stored.records[i], i);
  return jobs;
}

std::vector<std::uint32_t> recorded_lines(const stored_chunks& stored) {
  std::vector<std::uint32_t> lines;
  for (const result_chunk& chunk : stored.records) {
    for (const result_chunk::start& run : read_record(chunk.data).ended) {
      for (std::uint32_t i = 0; i < run.count && run.line + i <= chunk.last_line; ++i) lines.push_back(run.line + i);
    }
  }
  return lines;
}

}  // namespace leveret::core
