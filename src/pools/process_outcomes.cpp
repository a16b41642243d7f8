// Reads the outcomes from the children, finds blocks that have ended, and does periodic checks. Part of processes.hpp.
#include <algorithm>
#include <climits>
#include <set>
#include <utility>

#include "base/faults.hpp"
#include "pools/processes.hpp"

namespace leveret::core {
namespace {

// Blocks of at least this size return their memory to the system when they are freed, because large messages are rare.
constexpr std::uint64_t kDiscardBytes = 256u << 10;
/// How long a thread stays with one message while jobs of other queues wait, as in a pool of threads.
constexpr std::chrono::milliseconds kTurnLength{10};

}  // namespace

// ---- taking outcomes ----

void process_pool::look() {
  state_.header().news.exchange(0, std::memory_order_seq_cst);  // on ARM64, later loads could pass a store
  // First finds the blocks that have ended, and then reads outcomes, because a line's bit is set after its outcome was
  // written.
  std::vector<block_key> ended;
  for (const auto& [key, block] : placed_) {
    if (block.view.head().complete.load(std::memory_order_acquire) != 0) ended.push_back(key);
    if (block.view.head().reserves.load(std::memory_order_acquire) == static_cast<std::uint32_t>(reservation::held) &&
        block.owner) {
      block.owner->thread_waits();
    }
  }
  drain();
  for (const block_key key : ended) end_block(key);
  backoffs_.check();
  place();
}

void process_pool::drain() {
  child_description said;  // a restarted child reports the same as before
  for (std::uint32_t i = 0; i < readers_.size(); ++i) {
    readers_[i].read(
        state_, i,
        [this](outcome_event& r) {
          if (r.what == outcome_event::kind::progress) {
            watchdog_.on_progress(r.result_id);
            control_->progress(r.result_id, r.dead_reason, r.json);
            return;
          }
          if (r.what == outcome_event::kind::steps) {
            if (!r.json.empty()) {
              control_->has_steps(r.dead_reason, r.result_id, r.json);
              return;
            }
            watchdog_.on_progress(r.result_id);  // without a gate, it is from `job_control::kept_step`
            for (const auto& [key, block] : placed_) {
              if (block.owner && block.owner->what().msg.id == r.dead_reason) {
                block.owner->kept_step_.emplace(r.result_id);
              }
            }
            return;
          }
          if (r.what == outcome_event::kind::stack) {
            watchdog_.on_stack(r.result_id, r.answered ? std::optional(std::string(r.json)) : std::nullopt);
            return;
          }
          faults::hit(faults::point::in_io_process);
          const auto found = placed_.find(key_of(r.line));
          if (found == placed_.end()) return;
          // The line has ended, even if its writer dies before it sets its own bit. Otherwise it would run again.
          found->second.view.set_ended(state_.writers(), line_of(r.line));
          if (!found->second.owner) return;
          process_work& w = *found->second.owner;
          if (w.read_lines_ != nullptr) w.read_lines_->push_back(found->second.view.index(line_of(r.line)));
          if (r.what == outcome_event::kind::result) {
            w.results_.add(r.result_id.empty() ? w.what().msg.id : r.result_id, r.result_line, r.json, r.started);
          } else {
            w.fail(std::move(r.failure), r.result_id, r.result_line, r.dead_reason, r.attempts);
          }
        },
        said);
  }
}

void process_pool::check_complete(block_key key, block_view view) {
  // In the same way as in a child (pool_child::check_complete), so that one of two processes that set their bits at the
  // same time sees both.
  if (view.head().complete.fetch_or(0, std::memory_order_acq_rel) != 0 || !view.all_ended()) return;
  if (view.head().complete.exchange(1, std::memory_order_acq_rel) != 0) return;  // a child has reported it, or will
  drain();
  end_block(key);
}

void process_pool::end_block(block_key key) {
  const auto found = placed_.find(key);
  if (found == placed_.end()) return;
  placed_block block = std::move(found->second);
  placed_.erase(found);
  if (block.owner) block.owner->forget_block(block.view);
  std::atomic<block_key>& entry = state_.lane(lane_of(key)).entries[key / kLanes % kLaneEntries].key;
  if (entry.load(std::memory_order_relaxed) == key) entry.store(0, std::memory_order_seq_cst);
  leaving_block leaving{key, block.offset, block.bytes, std::move(block.data)};
  if (looked_at(key)) {
    leaving_.push_back(std::move(leaving));
  } else {
    free_block(leaving);
  }
  if (block.owner) block.owner->close_block();
}

bool process_pool::looked_at(block_key key) const noexcept {
  for (std::uint32_t i = 0; i < state_.writers(); ++i) {
    if (state_.writer(i).at.load(std::memory_order_seq_cst) == key) return true;
  }
  return false;
}

void process_pool::free_block(const leaving_block& block) {
  if (block.bytes >= kDiscardBytes) state_.discard(block.offset, block.bytes);
  arena_.give_back(block.offset, block.bytes);
}

// ---- from time to time ----

void process_pool::end_turns(clock::time_point until) {
  state_.header().turn.fetch_add(1, std::memory_order_relaxed);
  loop_->cancel(turn_timer_);
  if (loop_->now() < until) turn_timer_ = loop_->after(kTurnLength, [this, until] { end_turns(until); });
}

void process_pool::tick() {
  timer_ = loop_->after(settings_.tick, [this] { tick(); });
  const auto still =
      std::partition(leaving_.begin(), leaving_.end(), [this](const leaving_block& b) { return looked_at(b.key); });
  for (auto it = still; it != leaving_.end(); ++it) free_block(*it);
  leaving_.erase(still, leaving_.end());
  // A child may have died or stopped between an outcome and its notification, or after it got the only wake-up for a
  // line.
  look();
  std::set<std::uint32_t> waits;
  bool has_batch = false;
  for (const auto& [key, block] : placed_) {
    const shared_block& head = block.view.head();
    if (head.cursor.load(std::memory_order_relaxed) >= head.lines) continue;
    waits.insert(lane_of(key));
    has_batch = has_batch || head.lines > 1;
  }
  if (waits.erase(kQuarantineLane) != 0) ring(kQuarantineLane, INT_MAX);
  if (!waits.empty()) ring(kQueueLane, INT_MAX);
  if (waits.size() > 1 && has_batch) end_turns(loop_->now() + settings_.tick);
  lanes_.trim();
  if (closing_) return;
  watchdog_.check();
  check_recycling();
  check_extra();
  note_loading();
}

}  // namespace leveret::core
