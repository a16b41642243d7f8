#include "pools/line_limits.hpp"

#include <algorithm>
#include <climits>
#include <csignal>
#include <iterator>
#include <sstream>
#include <utility>

#include "codec/id_since.hpp"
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

const killed_line* line_limits::child_record::find(packed_line line) const noexcept {
  const auto found =
      std::find_if(lines.begin(), lines.end(), [line](const killed_line& each) { return each.line == line; });
  return found == lines.end() ? nullptr : &*found;
}

const killed_line* line_limits::killed_for(std::uint32_t child, packed_line line) const noexcept {
  return child < records_.size() && records_[child].killed ? records_[child].find(line) : nullptr;
}

void line_limits::reset(std::uint32_t child) {
  if (child < records_.size()) records_[child] = {};
}

void line_limits::cancel(std::string_view job_id) {
  cancelled_[std::string(job_id)].until = clock::now() + kLookedFor;
  if (cancelled_.size() <= kCheckedAtOnce) check();
}

void line_limits::check() {
  records_.resize(pool_.records_.size());
  for (auto& [id, job] : cancelled_) job.runs = false;
  for (std::uint32_t child = 0; child < records_.size(); ++child) {
    child_record& record = records_[child];
    if (!pool_.records_[child].running || record.killed) continue;
    if (!cancelled_.empty()) find_cancelled(child, record);
    if (pool_.settings_.interrupts) find_late(child, record);
    if (!tasks_.empty()) find_greedy_and_idle(child, record);
    if (!record.lines.empty()) end(child, record);
  }
  for (auto it = watched_.begin(); it != watched_.end();) {
    const auto placed = pool_.placed_.find(key_of(it->first));
    const bool ended = placed == pool_.placed_.end() || placed->second.view.has_ended(line_of(it->first));
    it = ended ? watched_.erase(it) : std::next(it);
  }
  const auto over = [this, now = clock::now()](const cancelled_job& job) {
    if (!job.seen || job.runs) return job.until <= now;
    if (pool_.records_[job.child].running && pool_.children_->has_programs(job.child)) retire(job.child);
    return true;
  };
  for (auto it = cancelled_.begin(); it != cancelled_.end();)
    it = over(it->second) ? cancelled_.erase(it) : std::next(it);
}

void line_limits::find_cancelled(std::uint32_t child, child_record& record) {
  const auto now = clock::now();
  for (const packed_line line : pool_.running_of(child)) {
    const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
    if (!block.owner || record.find(line) != nullptr) continue;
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
      record.lines.push_back({line, nullptr, "it was cancelled by force"});
    }
  }
}

void line_limits::find_late(std::uint32_t child, child_record& record) const {
  const std::int64_t now = std::chrono::nanoseconds(clock::now().time_since_epoch()).count();
  const auto look = [&](const std::atomic<std::int64_t>& limit, const std::atomic<packed_line>& running) {
    const std::int64_t at = limit.load(std::memory_order_acquire);
    if (at == 0 || at > now) return;
    const packed_line line = running.load(std::memory_order_acquire);
    if (line != 0 && record.find(line) == nullptr) {
      record.lines.push_back({line, kReasonTimeLimit, "it ran longer than its hard time limit"});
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

void line_limits::learn(std::string_view fact) {
  std::istringstream lines{std::string(fact)};
  task_limits limits;
  std::int64_t idle = 0;
  std::string name;
  while (lines >> limits.bytes >> idle && lines.ignore() && std::getline(lines, name)) {
    limits.idle = std::chrono::milliseconds(idle);
    tasks_[name] = limits;
  }
}

void line_limits::on_progress(std::string_view job_id) {
  for (auto& [line, watched] : watched_) {
    if (watched.job == job_id) watched.progress = clock::now();
  }
}

line_limits::watched_line line_limits::watch(packed_line line) {
  watched_line watched;
  watched.progress = clock::now();
  const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
  if (!block.owner) return watched;
  const std::uint32_t index = block.view.index(line_of(line));
  const std::string_view text = block.owner->line(index);
  decoded_job job;
  refused_line refused;
  if (!codec_.decode(text, job, refused)) return watched;
  const auto found = tasks_.find(job.foreign ? std::string_view(pool_.settings_.default_task) : job.task);
  if (found == tasks_.end()) return watched;
  watched.limits = found->second;
  watched.job = pool_.returner_.identify(block.owner->what().msg, text, index).id;
  return watched;
}

// The threads of a process share its memory, so this is the job during which it grew most.
void line_limits::find_greedy_and_idle(std::uint32_t child, child_record& record) {
  const auto now = clock::now();
  std::optional<std::uint64_t> resident;
  std::pair<packed_line, const watched_line*> greedy{0, nullptr};
  for (const packed_line line : pool_.running_of(child)) {
    auto found = watched_.find(line);
    const bool fresh = found == watched_.end();
    if (fresh) found = watched_.emplace(line, watch(line)).first;
    watched_line& watched = found->second;
    if (record.find(line) != nullptr) continue;
    const task_limits& limits = watched.limits;
    if (limits.idle.count() > 0 && now - watched.progress >= limits.idle) {
      record.lines.push_back(
          {line, kReasonIdleLimit,
           "it told of no progress for " + std::to_string(limits.idle.count()) + " ms, its idle limit"});
      continue;
    }
    if (limits.bytes == 0) continue;
    if (!resident) resident = process_pool::resident_bytes(pool_.children_->pid(child));
    if (fresh) watched.bytes_before = *resident;
    if (*resident <= limits.bytes) continue;
    if (greedy.second == nullptr || watched.bytes_before < greedy.second->bytes_before) greedy = {line, &watched};
  }
  if (greedy.second == nullptr) return;
  record.lines.push_back({greedy.first, kReasonMemoryLimit,
                          "its process had " + megabytes(static_cast<std::int64_t>(resident.value_or(0))) +
                              " resident, more than its memory limit of " +
                              megabytes(static_cast<std::int64_t>(greedy.second->limits.bytes))});
}

void line_limits::retire(std::uint32_t child) {
  pool_.state_.child(child).retired.store(1, std::memory_order_seq_cst);
  pool_.ring(child == pool_.quarantine() ? kQuarantineLane : kQueueLane, INT_MAX);
}

std::string_view line_limits::job_of(packed_line line) {
  const process_pool::placed_block& block = pool_.placed_.find(key_of(line))->second;
  if (!block.owner) return {};
  const std::uint32_t index = block.view.index(line_of(line));
  return pool_.returner_.identify(block.owner->what().msg, block.owner->line(index), index).id;
}

void line_limits::find_stack(const std::string& job_id, const stack_reply& then) {
  records_.resize(pool_.records_.size());
  for (std::uint32_t child = 0; child < records_.size(); ++child) {
    if (!pool_.records_[child].running) continue;
    for (const packed_line line : pool_.running_of(child)) {
      if (job_of(line) != job_id) continue;
      records_[child].waiting.emplace(job_id, then);
      pool_.state_.interrupt(job_id, child);
      return;
    }
  }
  then(std::string());
}

void line_limits::on_stack(std::string_view job_id, const std::optional<std::string>& stack) {
  for (child_record& record : records_) {
    const auto [first, last] = record.waiting.equal_range(job_id);
    for (auto each = first; each != last; ++each) each->second(stack);
    record.waiting.erase(first, last);
  }
}

bool line_limits::waits_for_stacks(std::uint32_t child, child_record& record, const std::vector<packed_line>& running) {
  for (std::size_t i = 0; i < record.lines.size(); ++i) {
    killed_line& each = record.lines[i];
    if (each.stack || std::find(running.begin(), running.end(), each.line) == running.end()) continue;
    each.stack.emplace();
    record.stacks_asked = clock::now();
    const std::string job(job_of(each.line));
    record.waiting.emplace(job, [this, child, i](const std::optional<std::string>& stack) {
      records_[child].lines[i].stack = stack.value_or("");
    });
    pool_.state_.interrupt(job, child);
  }
  return record.stacks_asked && !record.waiting.empty() && clock::now() - *record.stacks_asked < kStackPatience;
}

void line_limits::end(std::uint32_t child, child_record& record) {
  if (!record.since) {
    // The child's other lines get a moment to finish, and no more lines start.
    record.since = clock::now();
    retire(child);
  }
  const std::vector<packed_line> running = pool_.running_of(child);
  const auto meant = std::count_if(running.begin(), running.end(),
                                   [&record](packed_line line) { return record.find(line) != nullptr; });
  if (meant == 0) return;  // it has ended after all, and the child retires by itself
  const bool others = static_cast<std::size_t>(meant) < running.size();
  if (waits_for_stacks(child, record, running)) return;
  if (others && clock::now() - *record.since < pool_.settings_.drain_patience) return;
  record.killed = true;
  pool_.children_->kill(child, SIGKILL);
}

}  // namespace leveret::core
