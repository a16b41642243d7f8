/// What happens to a child's lines when it ends, and how it is replaced. Part of process_pool.
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <climits>
#include <csignal>
#include <utility>

#include "base/system.hpp"
#include "codec/codec.hpp"
#include "handlers/call_line.hpp"
#include "message/crashes.hpp"
#include "pools/crash_report.hpp"
#include "pools/processes.hpp"

namespace leveret::core {
namespace {

bool went_wrong(const child_end& end) noexcept {
  return !end.error.empty() || !WIFEXITED(end.status) || WEXITSTATUS(end.status) != 0;
}

/// A stack, to follow an error. Empty if it is unknown. It is not called a traceback, because
/// senders would then take the start of the error for the type of an exception.
std::string stack_text(const std::string& stack) {
  return stack.empty() ? "" : "\n\nStack (most recent call last):\n" + stack;
}

}  // namespace

std::vector<packed_line> process_pool::running_of(std::uint32_t child, bool only_begun_parked) const {
  std::vector<packed_line> lines;
  const auto add = [&](packed_line line) {
    if (line == 0 || line_of(line) == kTaking) return;
    const auto found = placed_.find(key_of(line));
    if (found != placed_.end() && !found->second.view.has_ended(line_of(line))) lines.push_back(line);
  };
  for (std::uint32_t t = 0; t < settings_.threads && !only_begun_parked; ++t) {
    add(state_.writer(state_.first_writer(child) + t).running.load(std::memory_order_acquire));
  }
  for (std::uint32_t p = 0; p < settings_.parked; ++p) {
    const packed_line line = state_.parked(child, p).running.load(std::memory_order_acquire);
    if (!only_begun_parked || state_.parked(child, p).has_begun.load(std::memory_order_relaxed)) add(line);
  }
  return lines;
}

bool process_pool::is_taking_elsewhere(std::uint32_t child) const noexcept {
  for (std::uint32_t other = 0; other < statuses_.size(); ++other) {
    if (other == child || !statuses_[other].running) continue;
    for (std::uint32_t t = 0; t < settings_.threads; ++t) {
      const packed_line line = state_.writer(state_.first_writer(other) + t).running.load(std::memory_order_acquire);
      if (line != 0 && line_of(line) == kTaking) return true;
    }
  }
  return false;
}

void process_pool::on_child_end(const child_end& end) {
  if (closing_) return;
  // The lines that were taken so far. A thread that has taken a line earlier also names it by now, unless it is just in
  // between, or stopped exactly there.
  std::map<block_key, std::uint32_t> taken;
  for (const auto& [key, block] : placed_) {
    const shared_block& head = block.view.head();
    taken[key] = std::min(head.cursor.load(std::memory_order_seq_cst), head.lines);
  }
  if (is_taking_elsewhere(end.child)) {
    loop_->after(std::chrono::milliseconds(1), [this, end] { on_child_end(end); });
    return;
  }
  if (!went_wrong(end) && state_.child(end.child).used_up.load(std::memory_order_relaxed) != 0) {
    log_->log(
        LEVERET_INFO, "child_recycled", {},
        "process " + std::to_string(end.pid) + ": it ran " + std::to_string(settings_.max_jobs_per_child) + " jobs");
  }
  sort_out(end, taken);
  place();
  respawn(end.child);
}

void process_pool::sort_out(const child_end& end, const std::map<block_key, std::uint32_t>& taken) {
  const std::uint32_t child = end.child;
  // In this order, because a line moves from the taken ones to its writer, and then to the ended ones.
  std::vector<packed_line> elsewhere = backoffs_.lines();
  for (std::uint32_t other = 0; other < statuses_.size(); ++other) {
    if (other == child || !statuses_[other].running) continue;
    const std::vector<packed_line> theirs = running_of(other);
    elsewhere.insert(elsewhere.end(), theirs.begin(), theirs.end());
  }
  std::sort(elsewhere.begin(), elsewhere.end());
  drain();
  const std::vector<packed_line> suspects = running_of(child);
  std::vector<packed_line> culprits;
  std::vector<packed_line> alone;  // they run again in quarantine
  for (const packed_line line : suspects) {
    if (const killed_line* const killed = watchdog_.killed_for(child, line))
      (killed->is_suspect ? alone : culprits).push_back(line);
  }
  const bool is_over_memory = !alone.empty();
  const std::vector<crashed_thread> crashed = take_crashes(state_, end);
  std::map<packed_line, child_end> ends;
  if (culprits.empty()) {
    for (const crashed_thread& thread : crashed) {
      if (std::find(suspects.begin(), suspects.end(), thread.line) == suspects.end()) continue;
      culprits.push_back(thread.line);
      ends.emplace(thread.line, thread.end);
    }
  }
  if (culprits.empty() && alone.empty() && suspects.size() == 1) {
    culprits = suspects;
    if (!crashed.empty()) ends.emplace(suspects.front(), crashed.front().end);
  }
  if (culprits.empty() && alone.empty()) alone = suspects;

  const bool wrong = went_wrong(end);
  if (wrong) {
    count_death(child, is_over_memory ? alone : culprits);
    std::string text = "process " + std::to_string(end.pid) + " " + describe(end);
    if (end.pid != 0) text += " (at most " + megabytes(end.peak_bytes) + " resident)";
    if (is_over_memory) {
      text +=
          "; that is above the memory limit of " + std::to_string(alone.size()) + " of its jobs: each runs again alone";
    } else if (!suspects.empty()) {
      text += culprits.empty() ? "; " + std::to_string(suspects.size()) +
                                     " jobs ran in it: each that may start twice runs again alone"
                               : "; this counts against " + std::to_string(culprits.size()) + " of the " +
                                     std::to_string(suspects.size()) + " jobs that ran in it";
    }
    if (ends.empty() && !crashed.empty()) text += stack_text(crashed.front().end.stack);
    log_->log(LEVERET_ERROR, "child_ended", {}, text);
  }

  // For every block: lines that were taken, have not ended, and are not running elsewhere.
  const std::uint32_t own = state_.writers();
  std::vector<block_key> touched;
  for (const auto& [key, block] : placed_) {
    const shared_block& head = block.view.head();
    if (head.complete.load(std::memory_order_acquire) != 0) continue;
    const auto until = taken.find(key);
    if (until == taken.end()) continue;
    waiting_lines again{block.owner, {}};
    for (std::uint32_t line = 0; line < until->second; ++line) {
      const packed_line packed = pack(key, line);
      if (block.view.has_ended(line) || std::binary_search(elsewhere.begin(), elsewhere.end(), packed)) continue;
      if (block.owner) {
        const bool ran = std::find(suspects.begin(), suspects.end(), packed) != suspects.end();
        if (std::find(culprits.begin(), culprits.end(), packed) != culprits.end() ||
            (ran && starts_once(block.owner->what().msg))) {
          const killed_line* const killed = watchdog_.killed_for(child, packed);
          if (killed != nullptr && killed->reason == nullptr) {
            end_terminated(block, line, end, *killed);
          } else {
            const auto own_end = ends.find(packed);
            if (!charge(block, line, own_end == ends.end() ? end : own_end->second, killed)) continue;
          }
        } else if (std::find(alone.begin(), alone.end(), packed) != alone.end()) {
          ++block.owner->open_;
          waiting_[kQuarantineLane].push_back({block.owner, {block.view.index(line)}});
        } else {
          again.which.push_back(block.view.index(line));
        }
      }
      block.view.set_ended(own, line);
    }
    if (!again.which.empty()) {
      ++block.owner->open_;
      // In front of lines that have not started, because these had.
      waiting_[block.owner->lane_].push_front(std::move(again));
    }
    touched.push_back(key);
  }
  for (std::uint32_t t = 0; t <= settings_.threads; ++t) {
    const std::uint32_t number = state_.first_writer(child) + t;
    shared_writer& w = state_.writer(number);
    w.at.store(0, std::memory_order_relaxed);
    w.running.store(0, std::memory_order_relaxed);
    w.limit.store(0, std::memory_order_relaxed);
    w.started.store(0, std::memory_order_relaxed);
    readers_[number].reset(state_, number);
  }
  for (std::uint32_t p = 0; p < settings_.parked; ++p) {
    state_.parked(child, p).running.store(0, std::memory_order_relaxed);
    state_.parked(child, p).limit.store(0, std::memory_order_relaxed);
  }
  for (const block_key key : touched) {
    const auto found = placed_.find(key);
    if (found != placed_.end()) check_complete(key, found->second.view);
  }
}

void process_pool::count_death(std::uint32_t child, const std::vector<packed_line>& culprits) {
  for (const packed_line line : culprits) {
    const killed_line* const killed = watchdog_.killed_for(child, line);
    if (killed == nullptr) continue;
    ++(killed->reason == kReasonMemoryLimit ? deaths_.memory : deaths_.time_limit);
    return;
  }
  ++deaths_.crash;
}

unix_ms process_pool::add_time(const child_end& end, packed_line line, std::string_view task) {
  for (std::uint32_t t = 0; t < settings_.threads; ++t) {
    const std::uint32_t writer = state_.first_writer(end.child) + t;
    if (state_.writer(writer).running.load(std::memory_order_relaxed) != line) continue;
    const std::chrono::nanoseconds since(state_.times(writer).since.load(std::memory_order_relaxed));
    const std::chrono::nanoseconds took = clock::now().time_since_epoch() - since;
    killed_times_.add(key_of(task), took);
    return loop_->wall() - took / std::chrono::milliseconds(1);
  }
  return 0;
}

bool process_pool::charge(const placed_block& block, std::uint32_t line, const child_end& end,
                          const killed_line* killed) {
  const std::uint32_t index = block.view.index(line);
  const std::string process = "process " + std::to_string(end.pid);
  std::string error;
  if (killed != nullptr) {
    error = killed->error + ": " + process + " was killed for it";
  } else {
    error =
        process + " " + describe(end) + " while it ran this job (at most " + megabytes(end.peak_bytes) + " resident)";
    if (WIFSIGNALED(end.status) && WTERMSIG(end.status) == SIGKILL) {
      error += "; the kernel does that where memory runs out";
    }
    error += stack_text(end.stack);
  }
  process_work& w = *block.owner;
  const bool is_call = w.what().msg.reply == kCallReply;  // only its head is JSON
  const std::string task_of_call(is_call ? returner_.task_of(head_of_call(w.line(index))) : std::string_view());
  const bool kept_step =
      w.kept_step_.count(std::string(returner_.identify(w.what().msg, w.line(index), index).id)) != 0;
  line_returner::charged charged =
      returner_.charge(w.what().msg, w.line(index), index, killed != nullptr ? killed->reason : kReasonCrashed,
                       error + stack_text(killed != nullptr ? killed->stack.value_or("") : ""), charging_,
                       max_crashes_of(w.what().msg.headers, settings_.max_crashes), loop_->wall(), kept_step);
  log_->log(LEVERET_WARNING, killed != nullptr ? "job_over_limit" : "job_crashed", charged.failure.id, error);
  if (is_call) charged.failure.task = task_of_call;
  charged.failure.started = add_time(end, pack(block.view.head().key, line), charged.failure.task);
  if (backoffs_.take(pack(block.view.head().key, line), charged)) return false;
  w.fail(std::move(charged.failure), charged.who.result_id, charged.who.result_line, charged.dead_reason,
         charged.attempts);
  return true;
}

void process_pool::end_terminated(const placed_block& block, std::uint32_t line, const child_end& end,
                                  const killed_line& killed) {
  const std::uint32_t index = block.view.index(line);
  process_work& w = *block.owner;
  const job_identity who = returner_.identify(w.what().msg, w.line(index), index);
  log_->log(LEVERET_INFO, "job_terminated", who.id,
            "it was cancelled by force: process " + std::to_string(end.pid) + " was killed for it");
  failed_line gone;
  gone.fate = line_fate::cancelled;
  gone.id = who.id;
  gone.error = killed.error + ": process " + std::to_string(end.pid) + " was killed for it" +
               stack_text(killed.stack.value_or(""));
  if (const decoded_job* const job = returner_.identified()) gone.task = job->task_with(settings_.default_task);
  gone.started = add_time(end, pack(block.view.head().key, line), gone.task);
  w.fail(std::move(gone), who.result_id, who.result_line, {}, 0);
}

void process_pool::respawn(std::uint32_t child) {
  process_status& status = statuses_[child];
  const bool was_ready =
      static_cast<child_state>(state_.child(child).state.load(std::memory_order_acquire)) == child_state::ready;
  const std::uint32_t failures = was_ready ? 0 : status.failures + 1;
  if (was_ready && settings_.on_ready) settings_.on_ready();  // it may have lived between two ticks
  status.running = false;
  if (child == quarantine()) {
    if (waiting_.count(kQuarantineLane) == 0 && !is_quarantine_used()) return;  // started when it is needed
  }
  if (child == extra() && !needs_extra_) return;
  if (failures == 0) {
    start_child(child);
    return;
  }
  // It has failed to start, so the next attempt waits longer.
  const auto delay =
      std::min(std::chrono::milliseconds(100) * (1 << std::min(failures - 1, 7u)), std::chrono::milliseconds(10'000));
  status.failures = failures;
  loop_->after(delay, [this, child, failures] {
    if (closing_) return;
    start_child(child);
    statuses_[child].failures = failures;
  });
}

void process_pool::check_recycling() {
  for (std::uint32_t child = 0; child < statuses_.size(); ++child) {
    if (child == quarantine()) continue;
    if (settings_.max_bytes_per_child == 0 || !statuses_[child].running || state_.child(child).is_leaving()) continue;
    std::uint64_t started = 0;
    for (std::uint32_t t = 0; t < settings_.threads; ++t) {
      started += state_.writer(state_.first_writer(child) + t).started.load(std::memory_order_relaxed);
    }
    if (started == 0) continue;  // its replacement would be as large
    const pid_t pid = processes_->pid(child);
    const std::uint64_t resident = os::resident_bytes(pid);
    if (resident <= settings_.max_bytes_per_child) continue;
    log_->log(
        LEVERET_INFO, "child_recycled", {},
        "process " + std::to_string(pid) + ": it has " + megabytes(static_cast<std::int64_t>(resident)) + " resident");
    state_.child(child).retired.store(1, std::memory_order_seq_cst);
    ring(kQueueLane, INT_MAX);
  }
  const bool idle = statuses_[quarantine()].running && waiting_.count(kQuarantineLane) == 0 && !is_quarantine_used();
  if (idle && loop_->now() - quarantine_used_ > std::chrono::seconds(30)) {
    state_.child(quarantine()).retired.store(1, std::memory_order_seq_cst);
    ring(kQuarantineLane, INT_MAX);
  }
}

void process_pool::check_extra() {
  if (extra() >= statuses_.size()) return;
  const clock::time_point now = clock::now();
  std::optional<std::uint32_t> slow;
  for (std::uint32_t child = 0; child < settings_.processes; ++child) {
    process_status& status = statuses_[child];
    if (!status.running || !state_.child(child).is_leaving()) status.last_open = now;
    if (now - status.last_open > settings_.extra_after && !stopping().load()) slow = child;
  }
  process_status& spare = statuses_[extra()];
  if (!slow || !spare.running || !state_.child(extra()).is_leaving()) spare.last_open = now;
  if (now - spare.last_open > settings_.extra_after) {
    spare.last_open = clock::time_point::max();  // warns once
    log_->log(LEVERET_WARNING, "replacements_wait", {},
              "long jobs delay the replacement of a process and of the extra one, so neither takes new jobs; give long "
              "jobs a worker of their own, or replace processes less often");
  }
  const bool needed = std::exchange(needs_extra_, slow.has_value());
  if (slow && !needed) {
    log_->log(LEVERET_INFO, "extra_child", {},
              "process " + std::to_string(processes_->pid(*slow)) +
                  " is replaced when its jobs have finished; an extra process takes new jobs until then");
    start_child(extra());  // if the last one still runs, `respawn` does it
  } else if (!slow && statuses_[extra()].running && state_.child(extra()).retired.exchange(1) == 0) {
    ring(kQueueLane, INT_MAX);
  }
}

}  // namespace leveret::core
