#include "pools/process_work.hpp"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/system.hpp"
#include "pools/processes.hpp"

namespace leveret::core {

process_work::process_work(delivery d, process_pool& pool, std::uint32_t lane, ended on_ended)
    : work(std::move(d)),
      pool_(pool),
      lane_(lane),
      on_ended_(std::move(on_ended)),
      results_(what().msg.id, what().msg.reply) {}

block_view process_work::view_at(block_key key) const { return pool_.placed_.at(key).view; }

bool process_work::started() const noexcept {
  for (const block_key key : placed_) {
    if (view_at(key).head().cursor.load(std::memory_order_relaxed) > 0) return true;
  }
  // Whether lines have ended or must run again.
  return open_ == 0 || failed_ > 0;
}

bool process_work::has_unstarted() const noexcept {
  if (finished_) return false;
  return open_ > placed_.size() || std::any_of(placed_.begin(), placed_.end(), [this](block_key key) {
           const shared_block& head = view_at(key).head();
           return head.cursor.load(std::memory_order_relaxed) < head.lines;
         });
}

void process_work::stop_starting() {
  const auto self = shared_from_this();
  std::uint32_t closed = 0;
  for (const std::uint32_t number : {lane_, kQuarantineLane}) {
    const auto found = pool_.waiting_.find(number);
    if (found == pool_.waiting_.end()) continue;
    auto& lane = found->second;
    for (auto it = lane.begin(); it != lane.end();) {
      if (it->owner.get() != this) {
        ++it;
        continue;
      }
      if (it->which.empty()) {
        for (std::uint32_t i = 0; i < lines(); ++i) unstarted_.push_back(i);
      } else {
        unstarted_.insert(unstarted_.end(), it->which.begin(), it->which.end());
      }
      it = lane.erase(it);
      ++closed;
    }
    if (lane.empty()) pool_.waiting_.erase(found);
  }
  const std::uint32_t own = pool_.state_.writers();  // the bitmap of the worker process
  const std::vector<block_key> touched = placed_;
  for (const block_key key : touched) {
    const block_view view = view_at(key);
    const std::uint32_t all = view.head().lines;
    const std::uint32_t from = view.head().cursor.exchange(all, std::memory_order_acq_rel);
    for (std::uint32_t i = from; i < all; ++i) {
      unstarted_.push_back(view.index(i));
      view.set_ended(own, i);
    }
  }
  std::sort(unstarted_.begin(), unstarted_.end());
  for (std::uint32_t i = 0; i < closed; ++i) close_block();
  for (const block_key key : touched) {
    const auto found = pool_.placed_.find(key);
    if (found != pool_.placed_.end()) pool_.check_complete(key, found->second.view);
  }
}

void process_work::thread_waits() {
  if (std::exchange(reserves_, false)) pool_.loop_->post([self = shared_from_this()] { self->on_ended_(self); });
}

void process_work::release_thread() {
  reserves_ = false;
  for (const block_key key : placed_) {
    std::atomic<std::uint32_t>& state = view_at(key).head().reserves;
    state.store(static_cast<std::uint32_t>(reservation::released), std::memory_order_release);
    os::futex_wake(state, 1);
  }
}

void process_work::abandon_running() {
  const auto self = shared_from_this();
  stop_starting();
  for (const std::uint32_t line : without_outcome()) unstarted_.push_back(line);
  while (!placed_.empty()) {
    process_pool::placed_block& last = pool_.placed_.at(placed_.back());
    forget_block(last.view);
    last.owner.reset();  // the outcomes of its lines are dropped
  }
  std::sort(unstarted_.begin(), unstarted_.end());
  finish();
}

std::vector<result_chunk> process_work::take_results() {
  pool_.drain();
  return take_collected();
}

std::vector<result_chunk> process_work::take_collected() {
  std::vector<result_collector> mine;
  mine.push_back(results_.take());
  return result_collector::write(mine);
}

bool process_work::is_in_handler(bool defers) const {
  if (!started()) return false;
  for (std::uint32_t child = 0; child < pool_.statuses_.size(); ++child) {
    for (const packed_line line : pool_.running_of(child, defers)) {
      if (pool_.placed_.at(key_of(line)).owner.get() == this) return true;
    }
  }
  return false;
}

std::vector<std::uint32_t> process_work::running_lines(std::size_t most) const {
  std::vector<std::uint32_t> lines;
  if (!started()) return lines;
  for (std::uint32_t child = 0; child < pool_.statuses_.size(); ++child) {
    for (const packed_line line : pool_.running_of(child)) {
      const process_pool::placed_block& block = pool_.placed_.at(key_of(line));
      if (block.owner.get() != this) continue;
      if (lines.size() == most) return lines;
      lines.push_back(block.view.index(line_of(line)));
    }
  }
  return lines;
}

// A line that a child has just taken is not marked as running anywhere.
std::vector<std::uint32_t> process_work::unended() const {
  std::vector<std::uint32_t> lines;
  for (const block_key key : placed_) {
    const block_view view = view_at(key);
    for (std::uint32_t i = 0; i < view.head().lines; ++i) {
      if (!view.has_ended(i)) lines.push_back(view.index(i));
    }
  }
  for (const std::uint32_t number : {lane_, kQuarantineLane}) {
    const auto lane = open_ > placed_.size() ? pool_.waiting_.find(number) : pool_.waiting_.end();
    if (lane == pool_.waiting_.end()) continue;
    for (const process_pool::waiting_lines& each : lane->second) {
      if (each.owner.get() != this) continue;
      lines.insert(lines.end(), each.which.begin(), each.which.end());
      for (std::uint32_t i = 0; each.which.empty() && i < this->lines(); ++i) lines.push_back(i);
    }
  }
  std::sort(lines.begin(), lines.end());
  return lines;
}

// A child writes a line's outcome before it sets its bit. So the bits are read first, and then the outcomes, which may
// be those of further lines.
std::vector<std::uint32_t> process_work::without_outcome() {
  const std::vector<std::uint32_t> before = unended();
  std::vector<std::uint32_t> read;
  read_lines_ = &read;
  pool_.drain();
  read_lines_ = nullptr;
  std::sort(read.begin(), read.end());
  std::vector<std::uint32_t> left;
  std::set_difference(before.begin(), before.end(), read.begin(), read.end(), std::back_inserter(left));
  return left;
}

ended_lines process_work::take_ended() {
  ended_lines ended;
  ended.unended = without_outcome();
  ended.results = take_collected();
  ended.failures = take_failures();
  return ended;
}

std::vector<failed_line> process_work::take_failures() { return std::exchange(failures_, {}); }

void process_work::apply_backoff(failed_line& failure) const {
  const auto found = backoffs_.find({failure.task, failure.next_retry_count});
  if (failure.fate != line_fate::retry || found == backoffs_.end() || found->second.count() < 0) return;
  failure.fate = line_fate::retry_after;
  failure.delay = found->second;
}

void process_work::fail(failed_line failure, std::string_view result_id, std::uint32_t result_line,
                        std::string_view dead_reason, std::uint32_t attempts) {
  if (wants_results()) results_.add_failure(result_id, result_line, failure, dead_reason, attempts);
  failures_.push_back(std::move(failure));
  ++failed_;
}

void process_work::forget_block(const block_view& block) noexcept {
  placed_.erase(std::find(placed_.begin(), placed_.end(), block.head().key));
  for (std::uint32_t w = 0; w < block.head().bitmaps; ++w) {
    task_ = join(task_, block.task(w).load(std::memory_order_relaxed));
  }
}

void process_work::close_block() {
  if (--open_ == 0) finish();
}

void process_work::finish() {
  if (std::exchange(finished_, true)) return;
  pool_.lanes_.leave(lane_);
  pool_.loop_->post_or_run([self = shared_from_this()] { self->on_ended_(self); });
}

}  // namespace leveret::core
