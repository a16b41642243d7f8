#include "worker/limits/limits.hpp"

#include <algorithm>
#include <utility>

#include "codec/caught.hpp"
#include "codec/foreign.hpp"
#include "message/queue_names.hpp"
#include "settling/waits.hpp"

namespace leveret::core {
namespace {

std::string_view line_at(const message& m, const std::vector<std::uint32_t>& offsets, std::uint32_t i) {
  return m.data.view().substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
}

}  // namespace

task_limits::task_limits(const registry* tasks, std::string default_task)
    : tasks_(tasks), default_task_(std::move(default_task)) {
  if (tasks == nullptr) return;
  for (const auto& task : tasks->tasks()) {
    if (task->limits.empty()) continue;
    limited_.push_back(task.get());
    search_.add(task->name, default_task_);
    for (const task_limit& limit : task->limits) by_gates_.emplace(limit.gates, &limit);
  }
}

const registered_task* task_limits::task_of(const line_returner& returner) const {
  const decoded_job* const job = returner.identified();
  if (job == nullptr || tasks_ == nullptr) return nullptr;
  return tasks_->find(job->task_with(default_task_));
}

needed_permits task_limits::needs_of(const message& m, std::string_view line, const line_returner& returner) const {
  needed_permits needed;
  if (const registered_task* const task = task_of(returner)) {
    for (const task_limit& limit : task->limits) {
      if (limit.per.count() != 0 && m.find_header(kHeaderResumes) != nullptr) continue;
      const std::optional<std::uint32_t> cost = limit.cost_of(line, returner.identified()->foreign);
      if (!cost) return {};  // its attempt makes it dead
      if (*cost > 0) needed.push_back({&limit, limit.gate_of(line, returner.identified()->foreign), *cost});
    }
  }
  return needed;
}

bool task_limits::must_wait(const message& m, line_returner& returner) const {
  if (!search_.may_be_in(m.data.view())) return false;
  const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
  const std::optional<permits> held = offsets.size() == 2 ? permits_of(m) : std::nullopt;
  for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = line_at(m, offsets, i);
    static_cast<void>(returner.identify(m, line, i));
    if (lacks_permit(needs_of(m, line, returner), held)) return true;
  }
  return false;
}

planned task_limits::plan_parking(const delivery& d, const std::string& queue, unix_ms now, const random_source& random,
                                  line_returner& returner) const {
  const message& m = d.msg;
  const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
  const std::optional<permits> held = offsets.size() == 2 ? permits_of(m) : std::nullopt;
  std::vector<parked_message> parked;
  std::vector<std::uint32_t> others;
  std::vector<std::chrono::milliseconds> spans;
  for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = line_at(m, offsets, i);
    const job_identity who = returner.identify(m, line, i);
    const needed_permits needed = needs_of(m, line, returner);
    if (!lacks_permit(needed, held)) {
      others.push_back(i);
      continue;
    }
    parked_message& p = parked.emplace_back();
    const decoded_job& job = *returner.identified();
    std::string text = rewrite_line(line, who.id, job.retry_count, nullptr, default_task_);
    const bool has_id = !job.has_whole() || (fits_as_id(who.id) && !wrapped_object(text).empty());
    p.msg = single_message(m, queue, std::move(text), now, random);
    p.msg.due = kNeverDue;
    p.job = has_id ? std::string(who.id) : make_job_id(p.msg.id, 1);  // as the worker will know it
    p.since = cancellable_since(line);
    if (m.find_header(kHeaderResumes) != nullptr) p.msg.headers.push_back({kHeaderResumes, "1"});
    if (const std::string* const since = m.find_header(kHeaderUnknownSince)) {  // or it would be returned forever
      p.msg.headers.push_back({kHeaderUnknownSince, *since});
    }
    ask_for_next_permit(p, m, needed, held);
    for (const needed_permit& each : needed) {
      if (std::find(spans.begin(), spans.end(), each.limit->per) == spans.end()) spans.push_back(each.limit->per);
    }
  }
  // They have waited for their turn already.
  const bool has_priority = priority_of(m.queue) != job_priority::normal;
  planned plan = plan_forward(d, others, has_priority ? m.queue : queue, now, random, returner);
  plan.what.changed_gates().parked = std::move(parked);
  plan.began = false;
  plan.spans = std::move(spans);
  return plan;
}

unix_ms task_limits::held_until(const message& m, const held_rates& holds, line_returner& returner) const {
  if (!search_.may_be_in(m.data.view())) return 0;
  const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
  if (offsets.size() != 2) return 0;
  const registered_task* const task = task_of(m, returner);
  unix_ms until = 0;
  for (std::size_t i = 0; task != nullptr && i < task->limits.size(); ++i) {
    until =
        std::max(until, holds.end_of(task->limits[i].gate_of(line_at(m, offsets, 0), returner.identified()->foreign)));
  }
  return until;
}

std::uint32_t task_limits::most_of(std::string_view gate) const {
  const auto found = by_gates_.find(limit_of_gate(gate));
  return found == by_gates_.end() ? 0 : found->second->most;
}

const registered_task* task_limits::task_of(const message& m, line_returner& returner) const {
  const std::string_view data = m.data.view();
  static_cast<void>(returner.identify(m, data.substr(0, data.find('\n')), 0));
  return task_of(returner);
}

permit_returns task_limits::returns_of(const delivery& d, const permits& held, line_returner& returner) const {
  const registered_task* const task = d.refused ? nullptr : task_of(d.msg, returner);
  permit_returns returns{{}, {held.ticket, held.origin, {}}};
  for (const std::string& gate : held.gates) {
    const auto lasts = [&gate](const task_limit& own) {
      return own.until_end && own.gates == limit_of_gate(gate) && !is_line(gate);
    };
    if (is_turn_gate(gate) || (task != nullptr && std::any_of(task->limits.begin(), task->limits.end(), lasts))) {
      returns.lasting.gates.push_back(gate);
    }
    release_permit& back = returns.all.emplace_back(release_permit{gate, held.ticket});
    if (const auto found = by_gates_.find(limit_of_gate(gate)); found != by_gates_.end()) {
      back.most = found->second->most;
      if (!is_line(gate)) back.rest = found->second->per;
    } else if (task != nullptr && !is_turn_gate(gate)) {
      back.most = kNoLimit;  // a deployment has removed the limit
    }
  }
  return returns;
}

}  // namespace leveret::core
