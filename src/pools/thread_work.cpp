#include "pools/thread_work.hpp"

#include <algorithm>
#include <iterator>
#include <thread>
#include <utility>

namespace leveret::core {

thread_work::thread_work(delivery d, std::uint32_t threads, loop& l, ended on_ended)
    : work(std::move(d)),
      loop_(l),
      on_ended_(std::move(on_ended)),
      threads_(lines() == 1 ? 1 : threads),
      slots_(std::make_unique<slot[]>(threads_)) {
  for (std::uint32_t t = 0; t < threads_; ++t) slots_[t].results = result_collector(what().msg.id, what().msg.reply);
  parked_.results = result_collector(what().msg.id, what().msg.reply);
  unfinished_.store(lines(), std::memory_order_relaxed);
}

bool thread_work::take(std::uint32_t thread, std::uint32_t& line) noexcept {
  // The slot of a single line may already belong to another thread. With several slots the check is left out, because
  // it would move the cursor to this core twice: to read it, and to write it.
  if (threads_ == 1 && !has_unstarted()) return false;
  slot& s = slot_of(thread);
  // Set before the cursor moves. So a loop that stops starting lines afterwards always sees it, and waits for the line.
  s.running.store(kTaking, std::memory_order_relaxed);
  line = cursor_.fetch_add(1, std::memory_order_acq_rel);
  const bool taken = line < lines();
  s.running.store(taken ? line : kIdle, std::memory_order_release);
  return taken;
}

void thread_work::hold(std::uint32_t thread) {
  std::uint32_t line = 0;
  if (!take(thread, line)) return;
  loop_.post([self = shared_from_this()] { self->on_ended_(self); });
  released_.wait();
  succeeded(thread);
  leave(thread);
}

void thread_work::release_thread() {
  if (release_) release_->set_value();
  release_.reset();
}

std::uint32_t thread_work::end_line(slot& s) noexcept { return s.running.exchange(kIdle, std::memory_order_acq_rel); }

std::uint32_t thread_work::end_line_locked(slot& s) noexcept {
  const std::uint32_t line = s.running.load(std::memory_order_relaxed);
  s.running.store(kIdle, std::memory_order_release);
  return line;
}

void thread_work::of_task(std::uint32_t thread, task_key task) noexcept {
  std::atomic<task_key>& all = slot_of(thread).task;
  all.store(join(all.load(std::memory_order_relaxed), task), std::memory_order_relaxed);
}

task_key thread_work::ran_task() const noexcept {
  task_key all = kNoTask;
  for (std::uint32_t t = 0; t < threads_; ++t) all = join(all, slots_[t].task.load(std::memory_order_relaxed));
  return all;
}

void thread_work::count_succeeded(slot& s) noexcept {
  ++s.ended;
  s.succeeded.store(s.succeeded.load(std::memory_order_relaxed) + 1, std::memory_order_relaxed);
}

bool thread_work::succeeded(std::uint32_t thread) noexcept {
  slot& s = slot_of(thread);
  if (end_line(s) == kIdle) return false;
  count_succeeded(s);
  return true;
}

bool thread_work::succeeded(std::uint32_t thread, std::string_view result_id, std::uint32_t result_line,
                            std::string_view json, unix_ms started) {
  slot& s = slot_of(thread);
  const std::lock_guard<short_lock> lock(s.lock);
  if (end_line_locked(s) == kIdle) return false;
  count_succeeded(s);
  s.results.add(result_id, result_line, json, started);
  return true;
}

bool thread_work::failed(std::uint32_t thread, failed_line failure, std::string_view result_id,
                         std::uint32_t result_line, std::string_view dead_reason, std::uint32_t attempts) {
  slot& s = slot_of(thread);
  const std::lock_guard<short_lock> lock(s.lock);
  if (end_line_locked(s) == kIdle) return false;
  ++s.ended;
  record(s.results, s.failures, std::move(failure), result_id, result_line, dead_reason, attempts);
  return true;
}

void thread_work::record(result_collector& results, std::vector<failed_line>& failures, failed_line failure,
                         std::string_view result_id, std::uint32_t result_line, std::string_view dead_reason,
                         std::uint32_t attempts) const {
  if (wants_results()) results.add_failure(result_id, result_line, failure, dead_reason, attempts);
  failures.push_back(std::move(failure));
}

std::uint32_t thread_work::park(std::uint32_t thread) {
  slot& s = slot_of(thread);
  const std::lock_guard<std::mutex> parking_lock(parked_.mutex);
  const std::uint32_t line = end_line(s);
  // If it was abandoned at this moment, it is not parked, and its outcome is dropped.
  if (line != kIdle) parked_.lines.insert(line);
  return line;
}

bool thread_work::parked_succeeded(std::uint32_t line, const std::string_view* result_id, std::uint32_t result_line,
                                   std::string_view json, unix_ms started) {
  {
    const std::lock_guard<std::mutex> lock(parked_.mutex);
    if (parked_.lines.erase(line) == 0) return false;
    ++parked_.succeeded;
    if (result_id != nullptr) parked_.results.add(*result_id, result_line, json, started);
  }
  subtract(1);
  return true;
}

bool thread_work::parked_failed(std::uint32_t line, failed_line failure, std::string_view result_id,
                                std::uint32_t result_line, std::string_view dead_reason, std::uint32_t attempts) {
  {
    const std::lock_guard<std::mutex> lock(parked_.mutex);
    if (parked_.lines.erase(line) == 0) return false;
    record(parked_.results, parked_.failures, std::move(failure), result_id, result_line, dead_reason, attempts);
  }
  subtract(1);
  return true;
}

void thread_work::leave(std::uint32_t thread) { subtract(std::exchange(slot_of(thread).ended, 0u)); }

void thread_work::subtract(std::uint32_t lines) {
  if (lines == 0) return;
  if (unfinished_.fetch_sub(lines, std::memory_order_acq_rel) == lines) finish();
}

void thread_work::finish() {
  if (finished_.exchange(true, std::memory_order_acq_rel)) return;
  loop_.post([self = shared_from_this()] { self->on_ended_(self); });
}

void thread_work::stop_starting() {
  const std::uint32_t from = cursor_.exchange(lines(), std::memory_order_acq_rel);
  if (from >= lines()) return;
  for (std::uint32_t i = from; i < lines(); ++i) unstarted_.push_back(i);
  subtract(lines() - from);
}

void thread_work::abandon_running() {
  stop_starting();
  for (std::uint32_t t = 0; t < threads_; ++t) {
    slot& s = slots_[t];
    while (s.running.load(std::memory_order_acquire) == kTaking) std::this_thread::yield();
    const std::lock_guard<short_lock> lock(s.lock);
    // The cursor has moved, so a thread that tries to take another line gets none.
    const std::uint32_t line = s.running.exchange(kIdle, std::memory_order_acq_rel);
    if (line < kTaking) unstarted_.push_back(line);
  }
  {
    // After the threads, so that a line that is being parked is found in at least one place.
    const std::lock_guard<std::mutex> lock(parked_.mutex);
    unstarted_.insert(unstarted_.end(), parked_.lines.begin(), parked_.lines.end());
    parked_.lines.clear();
  }
  std::sort(unstarted_.begin(), unstarted_.end());
  finish();
}

std::vector<result_chunk> thread_work::take_results() {
  std::vector<result_collector> all;
  all.reserve(threads_ + 1);
  const auto add = [&all](auto& lock, result_collector& results) {
    const std::lock_guard guard(lock);
    all.push_back(results.take());
  };
  for (std::uint32_t t = 0; t < threads_; ++t) add(slots_[t].lock, slots_[t].results);
  add(parked_.mutex, parked_.results);
  return result_collector::write(all);
}

std::vector<failed_line> thread_work::take_failures() {
  std::vector<failed_line> all;
  const auto add = [&all](auto& lock, std::vector<failed_line>& failures) {
    const std::lock_guard guard(lock);
    std::move(failures.begin(), failures.end(), std::back_inserter(all));
    failures.clear();
  };
  for (std::uint32_t t = 0; t < threads_; ++t) add(slots_[t].lock, slots_[t].failures);
  add(parked_.mutex, parked_.failures);
  return all;
}

std::vector<std::uint32_t> thread_work::unended() const {
  const std::lock_guard<std::mutex> lock(parked_.mutex);
  return unended_locked();
}

// The cursor comes first: a line below it is in a slot by now, or has ended.
std::vector<std::uint32_t> thread_work::unended_locked() const {
  const std::uint32_t next = std::min(cursor_.load(std::memory_order_acquire), lines());
  std::vector<std::uint32_t> open(parked_.lines.begin(), parked_.lines.end());
  for (std::uint32_t t = 0; t < threads_; ++t) {
    std::uint32_t line = kTaking;
    while ((line = slots_[t].running.load(std::memory_order_acquire)) == kTaking) std::this_thread::yield();
    if (line < next) open.push_back(line);
  }
  std::sort(open.begin(), open.end());
  for (std::uint32_t line = next; line < lines(); ++line) open.push_back(line);
  return open;
}

// With all locks at once, because no thread may record an outcome in between.
ended_lines thread_work::take_ended() {
  ended_lines ended;
  std::vector<result_collector> results;
  const auto take = [&](auto& from) {
    results.push_back(from.results.take());
    std::move(from.failures.begin(), from.failures.end(), std::back_inserter(ended.failures));
    from.failures.clear();
  };
  {
    const std::lock_guard<std::mutex> parking_lock(parked_.mutex);
    std::vector<std::unique_lock<short_lock>> locks;
    locks.reserve(threads_);
    for (std::uint32_t t = 0; t < threads_; ++t) locks.emplace_back(slots_[t].lock);
    ended.unended = unended_locked();
    for (std::uint32_t t = 0; t < threads_; ++t) take(slots_[t]);
    take(parked_);
  }
  ended.results = result_collector::write(results);
  return ended;
}

bool thread_work::is_in_handler(bool defers) const {
  if (!defers) return !running_lines(1).empty();
  const std::lock_guard<std::mutex> lock(parked_.mutex);
  return parked_.has_begun && !parked_.lines.empty();
}

std::vector<std::uint32_t> thread_work::running_lines(std::size_t most) const {
  std::vector<std::uint32_t> lines;
  for (std::uint32_t t = 0; t < threads_ && lines.size() < most; ++t) {
    const std::uint32_t line = slots_[t].running.load(std::memory_order_acquire);
    if (line < kTaking) lines.push_back(line);
  }
  const std::lock_guard<std::mutex> lock(parked_.mutex);
  for (const std::uint32_t line : parked_.lines) {
    if (lines.size() >= most) break;
    lines.push_back(line);
  }
  return lines;
}

std::uint64_t thread_work::succeeded_lines() const noexcept {
  std::uint64_t sum = 0;
  for (std::uint32_t t = 0; t < threads_; ++t) sum += slots_[t].succeeded.load(std::memory_order_acquire);
  const std::lock_guard<std::mutex> lock(parked_.mutex);
  return sum + parked_.succeeded;
}

}  // namespace leveret::core
