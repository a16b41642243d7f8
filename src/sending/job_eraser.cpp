#include "sending/job_eraser.hpp"

#include <algorithm>
#include <memory>
#include <utility>

#include "codec/id_since.hpp"
#include "codec/record_lines.hpp"
#include "codec/result_lines.hpp"
#include "message/ids.hpp"
#include "sending/client_state.hpp"
#include "transports/early_ends.hpp"
#include "transports/replayed.hpp"

namespace leveret::core {
namespace {

bool is_other_job(const meant_jobs& meant, const std::string& id, std::string_view line) {
  const auto since = meant.find(id);
  return since != meant.end() && since->second.count(id_since(line)) == 0;
}

}  // namespace

job_eraser::stored_jobs job_eraser::look_at(const job_places& jobs, bool seek, std::set<std::string>& dead_queues) {
  const std::vector<std::string> ids = job_ids_of(jobs);
  stored_jobs all;
  for (const std::string& id : ids) all[id];
  const auto note = [&](const found_messages& found) {
    for (const browsed_message& each : found.messages) {
      for (const waiting_job& job : jobs_of(each.msg)) {
        if (const auto known = all.find(job.id); known != all.end()) {
          (is_other_job(meant_, job.id, job.text) ? known->second.is_over : known->second.is_live) = true;
        }
        if (meant_.count(job.id) != 0) others_.emplace(job.id, first_since(job.id, job.text));
      }
    }
    for (const browse_entry& dead : found.dead) {
      all[dead.id].is_dead |= !is_other_job(meant_, dead.id, read_dead_record(dead.record).line);
      dead_queues.insert(dead.queue);
    }
  };
  std::vector<result_chunk> chunks = client_.state_->stored_chunks(chunk_ids_of(jobs));
  note(client_.find_message({ids, likely_messages(jobs, chunks)}));

  drop_earlier_ends(chunks);
  for (const result_chunk& chunk : chunks) {
    const auto lines = jobs.find(chunk.id);
    if (lines == jobs.end()) {
      note_record(chunk, all);
      continue;
    }
    read_results(chunk.data, [&](std::uint32_t line, const job_result& later) {
      if (lines->second.count(line) == 0) return;
      std::optional<job_state>& end = all[make_job_id(chunk.id, line)].end;
      if (!end || replaces_result(later.state, *end)) end = later.state;
    });
  }
  for (const auto& [root, lines] : jobs) {
    if (lines.count(1) == 0 || !can_.keeps_results || is_unique_id(root)) continue;
    stored_job& job = all[make_job_id(root, 1)];
    if (!job.is_over && client_.is_id_held(root).value_or(false)) job.is_live = true;
  }
  message_search open{{}, {}, true};
  for (const auto& [id, job] : all) {
    if (!job.is_live && !job.is_dead && job.end.value_or(job_state::pending) == job_state::pending)
      open.jobs.push_back(id);
  }
  if (seek && can_.is_database && !open.jobs.empty()) {
    const found_messages found = client_.find_message(open);
    note(found);
    for (const std::string& id : open.jobs) all[id].is_over |= !found.more && !all[id].end;
  }
  for (const gate_info& gate : can_.keeps_gates ? client_.read_gates({{}, ids}) : std::vector<gate_info>()) {
    all[gate.job].has_gates = true;
    if (first_since_of_gate(gate.gate)) all[gate.job].has_returned = gate.sealed;  // the latest one comes last
  }
  return all;
}

void job_eraser::note_record(const result_chunk& chunk, stored_jobs& all) const {
  const std::string root = first_message_of(chunk);
  const job_record record = read_record(chunk.data);
  read_job_lines(root, record.lines, [&](const std::string& id, std::string_view line) {
    const auto known = all.find(id);
    if (known != all.end() && !record.running && !is_other_job(meant_, id, line)) known->second.is_recorded = true;
  });
  for (const result_chunk::start& run : record.ended) {
    for (std::uint32_t i = 0; i < run.count && run.line + i <= chunk.last_line; ++i) {
      if (const auto known = all.find(make_job_id(root, run.line + i)); known != all.end())
        known->second.has_ended = true;
    }
  }
}

std::set<std::string> job_eraser::remove_dead(const std::set<std::string>& queues,
                                              const std::vector<std::string>& ids) {
  const auto removed = std::make_shared<std::set<std::string>>();  // one thread of the transport at a time
  const auto others = std::make_shared<decltype(others_)>();
  const auto decide = [removed, others, meant = meant_](const browse_entry& dead) {
    const std::string line = read_dead_record(dead.record).line;
    if (is_other_job(meant, dead.id, line)) {
      others->emplace(dead.id, first_since(dead.id, line));
      return dead_fate{true, {}};
    }
    removed->insert(dead.id);
    return dead_fate{false, {}};
  };
  for (auto queue = queues.begin(); queue != queues.end() && !ids.empty() && !is_stopped(); ++queue) {
    try {
      client_.state_->wait_for<std::uint64_t>(
          [&](transport& t, const auto& then) { t.dead().revise_dead(*queue, ids, watched(decide, progress_), then); });
    } catch (const not_found&) {  // NOLINT(bugprone-empty-catch): a queue that does not exist has no dead jobs
    }
  }
  others_.merge(*others);
  return *removed;
}

void job_eraser::clear(const std::map<std::string, unix_ms>& jobs, bool with_results) {
  std::vector<std::string> ids;
  ids.reserve(jobs.size());
  for (const auto& each : jobs) ids.push_back(each.first);
  in_parts(can_.keeps_results ? ids : std::vector<std::string>(), [&](const job_places& part) {
    std::map<std::string, chosen_lines> chosen;
    for (const auto& [root, lines] : part) {
      for (const std::uint32_t line : lines) chosen[root][line] = jobs.at(make_job_id(root, line));
    }
    erasure what;
    what.progress = job_ids_of(part);
    for (const gate_info& gate :
         can_.keeps_gates ? client_.read_gates({{}, what.progress}) : std::vector<gate_info>()) {
      const std::optional<unix_ms> since = first_since_of_gate(gate.owner.empty() ? gate.gate : gate.owner);
      if (since && others_.count({gate.job, *since}) != 0) continue;
      if (since.value_or(0) <= jobs.at(gate.job)) what.gates.push_back(gate.gate);
    }
    // Another program may change a chunk at the same time, so it looks until nothing is left.
    for (bool is_first = true;; is_first = false, what = {}) {
      std::map<std::string, unix_ms> marks;  // a result without a mark is of the same job as the one before it
      for (result_chunk& chunk : client_.state_->stored_chunks(chunk_ids_of(part))) {
        const std::string root = first_message_of(chunk);
        const chosen_lines& lines = chosen.at(root);
        const bool is_result = root == chunk.id;
        result_chunk marked = chunk;
        if (const unix_ms mark = take_mark(marked); mark != 0) marks[root] = mark;
        if (is_result && (!with_results || marks[root] > lines.begin()->second)) continue;
        std::string instead = is_result ? without_results(chunk.data, lines) : without_lines(chunk, root, lines);
        if (instead != chunk.data) what.chunks.push_back({chunk.id, std::move(chunk.data), std::move(instead)});
      }
      if (!is_first && what.chunks.empty()) return;
      client_.state_->wait_done([&](transport& t, const auto& then) { t.results()->erase(what, then); });
    }
  });
}

std::vector<erase_outcome> job_eraser::erase(const std::vector<std::string>& job_ids,
                                             const std::vector<std::string>& queues) {
  std::set<std::string> dead_queues;
  if (!can_.is_database) dead_queues.insert(queues.begin(), queues.end());
  stored_jobs all;
  std::vector<std::string> chosen;
  in_parts(job_ids, [&](const job_places& part) {
    if (is_stopped()) return;
    all.merge(look_at(part, true, dead_queues));
    for (const auto& each : part) {
      if (!is_unique_id(each.first)) chosen.push_back(each.first);
    }
  });
  message_search own_ids;  // which only dead records have
  for (const std::string& id : job_ids) {
    if (all.try_emplace(id).second) own_ids.jobs.push_back(id);
  }
  if (!own_ids.jobs.empty()) {
    for (const browse_entry& dead : client_.find_message(own_ids).dead) dead_queues.insert(dead.queue);
  }
  const unix_ms now = client_.state_->time_for_chosen(chosen);
  if (can_.has_transactions) {  // fails before anything is removed if the role or the schema cannot do it
    client_.state_->wait_done([](transport& t, const auto& then) { t.results()->erase({}, then); });
  }

  std::vector<std::string> may_be_dead;
  for (const auto& [id, job] : all) {
    if (!job.is_live || meant_.count(id) != 0) may_be_dead.push_back(id);
  }
  const std::set<std::string> was_dead = remove_dead(dead_queues, may_be_dead);
  std::map<std::string, unix_ms> finished;
  std::vector<erase_outcome> outcomes;
  outcomes.reserve(job_ids.size());
  for (const std::string& id : job_ids) {
    const stored_job& job = all.at(id);
    // A record may outlast the job's result.
    const bool is_left = job.is_recorded && (job.is_over || (job.has_ended && !job.end));
    const bool has_end = is_left || (job.end && job.end != job_state::pending);
    const bool has_traces = job.end == job_state::pending || job.has_gates || job.is_recorded;
    const bool was_replayed = job.is_dead && was_dead.count(id) == 0;  // at this moment
    if (is_stopped() && was_dead.count(id) == 0) {
      outcomes.push_back(erase_outcome::skipped);
    } else if ((job.is_live && was_dead.count(id) == 0) || was_replayed) {
      outcomes.push_back(erase_outcome::unfinished);
    } else if (has_end || was_dead.count(id) != 0 || (job.has_returned && !job.end)) {
      outcomes.push_back(erase_outcome::erased);
      finished[id] = is_unique_id(std::string_view(id).substr(0, id.rfind('/'))) ? INT64_MAX : now;
      if (const auto since = meant_.find(id); since != meant_.end()) finished[id] = *since->second.rbegin();
    } else {
      outcomes.push_back(has_traces ? erase_outcome::unfinished : erase_outcome::unknown);
    }
  }
  clear(finished, true);
  return outcomes;
}

void job_eraser::clear_dropped(const std::vector<dropped_job>& jobs) {
  if (!can_.keeps_records && !can_.keeps_gates) return;
  std::map<std::string, unix_ms> since;
  std::vector<std::string> ids;
  for (const dropped_job& job : jobs) {
    since[job.id] = std::max(since[job.id], job.since);
    ids.push_back(job.id);
  }
  try {
    in_parts(ids, [&](const job_places& part) {
      std::set<std::string> dead_queues;
      std::map<std::string, unix_ms> gone;
      for (const auto& [id, job] : look_at(part, false, dead_queues)) {
        // A job may have had two dead records, or a success besides.
        const bool may_run = job.is_live || job.is_dead || (job.end == job_state::pending && !can_.is_database);
        if (!may_run && job.end != job_state::succeeded) gone[id] = since.at(id);
      }
      clear(gone, false);
    });
  } catch (const unsupported&) {  // NOLINT(bugprone-empty-catch): an old schema of PostgreSQL, where the rest expires
  }
}

}  // namespace leveret::core
