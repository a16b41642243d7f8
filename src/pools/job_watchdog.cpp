#include "pools/job_watchdog.hpp"

#include <algorithm>
#include <climits>
#include <csignal>
#include <iterator>
#include <sstream>

#include "base/system.hpp"
#include "codec/id_since.hpp"
#include "handlers/call_line.hpp"
#include "pools/processes.hpp"

namespace leveret::core {
namespace {

// If a job is cancelled just after its line was taken, it becomes visible as running almost immediately, or later if
// the child is stopped.
constexpr std::chrono::seconds kLookedFor{10};
// How long an interrupted handler may take to clean up.
constexpr std::chrono::seconds kCleanUp{5};
// A check looks at all cancelled jobs. So if there are more, they wait for the pool's next tick.
constexpr std::size_t kCheckedAtOnce = 64;
// How long the kill of a process waits for stacks. It answers at once, unless C code keeps the interpreter's lock.
constexpr std::chrono::milliseconds kStackPatience{500};

}  // namespace

const killed_line* job_watchdog::process_status::find(packed_line line) const noexcept {
  const auto found =
      std::find_if(lines.begin(), lines.end(), [line](const killed_line& each) { return each.line == line; });
  return found == lines.end() ? nullptr : &*found;
}

const killed_line* job_watchdog::killed_for(std::uint32_t child, packed_line line) const noexcept {
  return child < statuses_.size() && statuses_[child].killed ? statuses_[child].find(line) : nullptr;
}

void job_watchdog::reset(std::uint32_t child) {
  if (child < statuses_.size()) statuses_[child] = {};
}

void job_watchdog::cancel(std::string_view job_id) {
  cancelled_[std::string(job_id)].until = clock::now() + kLookedFor;
  if (cancelled_.size() <= kCheckedAtOnce) check();
}

void job_watchdog::check() {
  statuses_.resize(pool_.statuses_.size());
  for (auto& [id, job] : cancelled_) job.runs = false;
  for (std::uint32_t child = 0; child < statuses_.size(); ++child) {
    process_status& status = statuses_[child];
    if (!pool_.statuses_[child].running || status.killed) continue;
    if (!cancelled_.empty()) find_cancelled(child, status);
    if (pool_.settings_.interrupts) find_late(child, status);
    if (!tasks_.empty()) find_greedy_and_idle(child, status);
    if (!status.lines.empty()) end(child, status);
  }
  for (auto it = watched_.begin(); it != watched_.end();) {
    const auto placed = pool_.placed_.find(key_of(it->first));
    const bool ended = placed == pool_.placed_.end() || placed->second.view.has_ended(line_of(it->first));
    it = ended ? watched_.erase(it) : std::next(it);
  }
  const auto over = [this, now = clock::now()](const cancelled_job& job) {
    if (!job.seen || job.runs) return job.until <= now;
    pool_.processes_->if_has_programs(job.child, [this, child = job.child] { retire(child); });
    return true;
  };
  for (auto it = cancelled_.begin(); it != cancelled_.end();)
    it = over(it->second) ? cancelled_.erase(it) : std::next(it);
}

void job_watchdog::find_cancelled(std::uint32_t child, process_status& status) {
  const auto now = clock::now();
  for (const packed_line line : pool_.running_of(child)) {
    const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
    if (!block.owner || status.find(line) != nullptr) continue;
    const std::uint32_t index = block.view.index(line_of(line));
    const std::string_view id = pool_.returner_.identify(block.owner->what().msg, block.owner->line(index), index).id;
    const auto found = cancelled_.find(id);
    if (found == cancelled_.end() || id_since(block.owner->line(index)) > pool_.state_.cancelled().time_of(id))
      continue;
    cancelled_job* const job = &found->second;
    if (!job->seen) job->seen = now;
    job->child = child;
    job->runs = true;
    job->until = std::max(job->until, now + kLookedFor);
    if (now - *job->seen < kCleanUp) {
      pool_.state_.interrupt(id);  // repeated, because the handler may not have started before
    } else {
      status.lines.push_back({line, nullptr, "it was cancelled by force"});
    }
  }
}

void job_watchdog::find_late(std::uint32_t child, process_status& status) const {
  const std::int64_t now = std::chrono::nanoseconds(clock::now().time_since_epoch()).count();
  const auto look = [&](const std::atomic<std::int64_t>& limit, const std::atomic<packed_line>& running) {
    const packed_line line = late_line(limit, running, now);
    if (line != 0 && status.find(line) == nullptr) {
      status.lines.push_back({line, kReasonTimeLimit, "it ran longer than its hard time limit"});
    }
  };
  for (std::uint32_t t = 0; t < pool_.settings_.threads; ++t) {
    const shared_writer& w = pool_.state_.writer(pool_.state_.first_writer(child) + t);
    look(w.limit, w.running);
  }
  for (std::uint32_t p = 0; p < pool_.settings_.parked; ++p) {
    const shared_parked& slot = pool_.state_.parked(child, p);
    look(slot.limit, slot.running);
  }
}

void job_watchdog::learn(std::string_view fact) {
  std::istringstream lines{std::string(fact)};
  resource_limits limits;
  std::int64_t idle = 0;
  std::string name;
  while (lines >> limits.bytes >> idle && lines.ignore() && std::getline(lines, name)) {
    limits.idle = std::chrono::milliseconds(idle);
    tasks_[name] = limits;
  }
}

void job_watchdog::learn(const registry& tasks) {
  for (const auto& task : tasks.tasks()) {
    if (task->memory_limit != 0) tasks_[task->name].bytes = task->memory_limit;
  }
}

void job_watchdog::on_progress(std::string_view job_id) {
  for (auto& [line, watched] : watched_) {
    if (watched.job == job_id) watched.progress = clock::now();
  }
}

job_watchdog::watched_line job_watchdog::watch(packed_line line) {
  watched_line watched;
  watched.progress = clock::now();
  const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
  if (!block.owner) return watched;
  const std::uint32_t index = block.view.index(line_of(line));
  const std::string_view text = block.owner->line(index);
  decoded_job job;
  refused_line refused;
  if (!codec_.decode(head_of_call(text), job, refused)) return watched;
  const auto found = tasks_.find(job.task_with(pool_.settings_.default_task));
  if (found == tasks_.end()) return watched;
  watched.limits = found->second;
  watched.job = pool_.returner_.identify(block.owner->what().msg, text, index).id;
  return watched;
}

// The threads of a process share its memory, so only a job that runs alone is blamed for it.
void job_watchdog::find_greedy_and_idle(std::uint32_t child, process_status& status) {
  const auto now = clock::now();
  std::optional<std::uint64_t> resident;
  const std::vector<packed_line> running = pool_.running_of(child);
  const bool is_shared = running.size() > 1 && child != pool_.quarantine();
  for (const packed_line line : running) {
    auto found = watched_.find(line);
    if (found == watched_.end()) found = watched_.emplace(line, watch(line)).first;
    watched_line& watched = found->second;
    if (status.find(line) != nullptr) continue;
    const resource_limits& limits = watched.limits;
    if (limits.idle.count() > 0 && now - watched.progress >= limits.idle) {
      status.lines.push_back(
          {line, kReasonIdleLimit,
           "it told of no progress for " + std::to_string(limits.idle.count()) + " ms, its idle limit"});
      continue;
    }
    if (limits.bytes == 0) continue;
    if (!resident) resident = os::resident_bytes(pool_.processes_->pid(child));
    if (*resident <= limits.bytes) continue;
    const std::string error = "its process had " + megabytes(static_cast<std::int64_t>(*resident)) +
                              " resident, more than its memory limit of " +
                              megabytes(static_cast<std::int64_t>(limits.bytes));
    status.lines.push_back({line, kReasonMemoryLimit, error, {}, is_shared});
  }
}

void job_watchdog::retire(std::uint32_t child) {
  pool_.state_.child(child).retired.store(1, std::memory_order_seq_cst);
  pool_.ring(child == pool_.quarantine() ? kQuarantineLane : kQueueLane, INT_MAX);
}

std::string_view job_watchdog::job_of(packed_line line) {
  const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
  if (!block.owner) return {};
  const std::uint32_t index = block.view.index(line_of(line));
  return pool_.returner_.identify(block.owner->what().msg, block.owner->line(index), index).id;
}

void job_watchdog::find_stack(const std::string& job_id, const stack_reply& then) {
  statuses_.resize(pool_.statuses_.size());
  for (std::uint32_t child = 0; child < statuses_.size(); ++child) {
    if (!pool_.statuses_[child].running) continue;
    for (const packed_line line : pool_.running_of(child)) {
      if (job_of(line) != job_id) continue;
      statuses_[child].waiting.emplace(job_id, then);
      pool_.state_.interrupt(job_id, child);
      return;
    }
  }
  then(std::string());
}

void job_watchdog::on_stack(std::string_view job_id, const std::optional<std::string>& stack) {
  for (process_status& status : statuses_) {
    const auto [first, last] = status.waiting.equal_range(job_id);
    for (auto each = first; each != last; ++each) each->second(stack);
    status.waiting.erase(first, last);
  }
}

bool job_watchdog::waits_for_stacks(std::uint32_t child, process_status& status,
                                    const std::vector<packed_line>& running) {
  for (std::size_t i = 0; i < status.lines.size(); ++i) {
    killed_line& each = status.lines[i];
    if (each.stack || std::find(running.begin(), running.end(), each.line) == running.end()) continue;
    each.stack.emplace();
    status.stacks_asked = clock::now();
    const std::string job(job_of(each.line));
    status.waiting.emplace(job, [this, child, i](const std::optional<std::string>& stack) {
      statuses_[child].lines[i].stack = stack.value_or("");
    });
    pool_.state_.interrupt(job, child);
  }
  return status.stacks_asked && !status.waiting.empty() && clock::now() - *status.stacks_asked < kStackPatience;
}

void job_watchdog::end(std::uint32_t child, process_status& status) {
  if (!status.since) {
    // The child's other lines get a moment to finish, and no more lines start.
    status.since = clock::now();
    retire(child);
  }
  const std::vector<packed_line> running = pool_.running_of(child);
  const auto meant = std::count_if(running.begin(), running.end(),
                                   [&status](packed_line line) { return status.find(line) != nullptr; });
  if (meant == 0) return;  // it has ended after all, and the child retires by itself
  const bool others = static_cast<std::size_t>(meant) < running.size();
  if (waits_for_stacks(child, status, running)) return;
  if (others && clock::now() - *status.since < pool_.settings_.drain_patience) return;
  status.killed = true;
  pool_.processes_->kill(child, SIGKILL);
}

}  // namespace leveret::core
