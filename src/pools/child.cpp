#include "pools/child.hpp"

#include <pthread.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <climits>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <utility>

#if defined(__SANITIZE_THREAD__)
#include <sanitizer/tsan_interface.h>
#endif

#include "base/faults.hpp"
#include "base/refusing_server.hpp"
#include "base/signals_blocked.hpp"
#include "base/system.hpp"
#include "pools/stop_signals.hpp"

namespace leveret::core {
namespace {

/// Only provides the time for attempts, because a child has no loop.
class clock_only final : public loop {
 public:
  void post(task) override {}
  timer_id at(clock::time_point, task) override { return 0; }
  void cancel(timer_id) override {}
  [[nodiscard]] clock::time_point now() const override { return clock::now(); }
  [[nodiscard]] unix_ms wall() const override {
    return std::chrono::duration_cast<std::chrono::milliseconds>(std::chrono::system_clock::now().time_since_epoch())
        .count();
  }
  [[nodiscard]] bool on_loop() const override { return false; }
};

// The worker process reuses the memory of a block when no child looks at it any more. ThreadSanitizer sees only this
// process, and would report a race between a thread that used the old block and one that uses the new one.
#if defined(__SANITIZE_THREAD__)
char blocks_in_order = 0;
void enter_block() { __tsan_acquire(&blocks_in_order); }
void leave_block() { __tsan_release(&blocks_in_order); }
#else
void enter_block() {}
void leave_block() {}
#endif

// Why this process reports no outcomes. In a copy, a handler has forked, and only the forking thread exists.
enum class silence { none, copy, cut_off };
std::atomic<silence> why_silent{silence::none};

void note_copy() {
  why_silent.store(silence::copy, std::memory_order_relaxed);
  take_signals_back();
}

}  // namespace

bool is_cut_off() noexcept { return why_silent.load(std::memory_order_acquire) == silence::cut_off; }

// ---- outcomes ----

class pool_child::parked_sink final : public outcome_sink {
 public:
  parked_sink(pool_child& child, shared_parked& slot, block_view block, packed_line line)
      : child_(child), slot_(slot), block_(block), line_(line), wants_results_(block.head().wants_results != 0) {}

  void succeeded(const job_identity& who, std::string_view json, unix_ms started) override {
    end([&] {
      if (wants_results_) child_.parked_out_.result(line_, who, json, started);
    });
  }
  void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
              std::uint32_t attempts) override {
    end([&] { child_.parked_out_.failure(line_, who, failure, dead_reason, attempts); });
  }
  void begun() override { slot_.has_begun.store(true, std::memory_order_relaxed); }
  std::unique_ptr<outcome_sink> park() override { return nullptr; }  // it is already parked

 private:
  [[nodiscard]] std::uint32_t writer() const noexcept {
    return child_.state_.first_writer(child_.index_) + child_.state_.header().threads;
  }
  template <class Write>
  void end(const Write& write_outcome) {
    const bool silent = child_.is_silent();
    const std::lock_guard<std::mutex> lock(child_.parked_mutex_);
    if (--child_.parked_running_ == 0) child_.parked_ended_.notify_all();
    if (silent) return;
    // Marks the block as used before anything else, so that it exists until this thread is done.
    child_.state_.writer(writer()).at.store(key_of(line_), std::memory_order_seq_cst);
    write_outcome();
    block_.set_ended(writer(), line_of(line_));
    child_.unpark(slot_);
    child_.check_complete(block_);
    leave_block();
    child_.state_.writer(writer()).at.store(0, std::memory_order_release);
  }

  pool_child& child_;
  shared_parked& slot_;
  block_view block_;
  packed_line line_;
  bool wants_results_;
};

class pool_child::line_sink final : public outcome_sink {
 public:
  line_sink(pool_child& child, std::uint32_t writer)
      : child_(child), out_(child.state_, writer, child.news_), w_(child.state_.writer(writer)), writer_(writer) {}

  void begin(block_view block, block_key key) {
    block_ = block;
    key_ = key;
    ended_ = block.bitmap(writer_);
    id_ = block.id();
    wants_results_ = block.head().wants_results != 0;
  }
  void begin(std::uint32_t line) noexcept { line_ = line; }

  void of_task(const registered_task& task) override {
    std::atomic<task_key>& all = block_.task(writer_);
    all.store(join(all.load(std::memory_order_relaxed), task.key), std::memory_order_relaxed);
  }
  void limit(std::chrono::milliseconds time) override {
    const auto at = loop::clock::now() + time;
    w_.limit.store(std::chrono::nanoseconds(at.time_since_epoch()).count(), std::memory_order_release);
    limited_ = true;
  }
  void succeeded(const job_identity& who, std::string_view json, unix_ms started) override {
    if (child_.is_silent()) return;
    if (limited_) end_limit();
    if (wants_results_) {
      // Nearly all results belong to their own message, whose id the worker process has.
      const bool own = who.result_id.data() == id_;
      out_.result(pack(key_, line_), {who.id, own ? std::string_view() : who.result_id, who.result_line}, json,
                  started);
    }
    block_view::set_bit(ended_, line_);
  }
  void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
              std::uint32_t attempts) override {
    if (child_.is_silent()) return;
    if (limited_) end_limit();
    out_.failure(pack(key_, line_), who, failure, dead_reason, attempts);
    block_view::set_bit(ended_, line_);
  }
  std::unique_ptr<outcome_sink> park() override {
    const packed_line line = pack(key_, line_);
    shared_parked* slot = child_.park(line, w_.limit.load(std::memory_order_relaxed));
    if (slot == nullptr) throw std::runtime_error("more attempts go on without a thread than the pool was made for");
    if (limited_) end_limit();
    w_.running.store(0, std::memory_order_release);
    return std::make_unique<parked_sink>(child_, *slot, block_, line);
  }

 private:
  void end_limit() noexcept {
    w_.limit.store(0, std::memory_order_release);
    limited_ = false;
  }

  pool_child& child_;
  outcome_writer out_;
  shared_writer& w_;
  std::uint32_t writer_;
  block_view block_;
  std::atomic<std::uint64_t>* ended_ = nullptr;  // these two belong to the block
  const char* id_ = nullptr;
  block_key key_ = 0;
  std::uint32_t line_ = 0;
  bool wants_results_ = false;
  bool limited_ = false;
};

/// Answers the questions of running jobs from what the worker process has stored in shared memory.
class pool_child::jobs_of_child final : public job_control {
 public:
  explicit jobs_of_child(pool_child& child) : child_(child) {}

  [[nodiscard]] unix_ms cancelled_at(std::string_view job_id) const override { return cancelled_.time_of(job_id); }
  [[nodiscard]] unix_ms cancellations_known_at() const override {
    return child_.state_.header().cancellations_known_at.load(std::memory_order_acquire);
  }
  [[nodiscard]] unix_ms grace_end() const override {
    return child_.state_.header().grace_end.load(std::memory_order_acquire);
  }
  void progress(std::string_view job_id, std::string_view reply, std::string_view body) override {
    const std::lock_guard<std::mutex> lock(child_.parked_mutex_);
    child_.parked_out_.progress(job_id, reply, body);
    child_.parked_out_.notify();
  }
  void has_steps(std::string_view message_id, std::string_view job_id, std::string_view gate) override {
    const std::lock_guard<std::mutex> lock(child_.parked_mutex_);
    child_.parked_out_.steps(message_id, job_id, gate);
  }
  void kept_step(std::string_view message_id, std::string_view job_id) override { has_steps(message_id, job_id, {}); }

 private:
  pool_child& child_;
  const shared_cancellations cancelled_ = child_.state_.cancelled();
};

// ---- the child ----

pool_child::pool_child(int memory, int news, std::uint32_t index, const registry& tasks, log_sink& log,
                       std::function<void()> end_copy)
    : state_(memory),
      news_(news),
      index_(index),
      lane_(index == state_.header().quarantine ? kQuarantineLane : kQueueLane),
      end_copy_(std::move(end_copy)),
      clock_(std::make_unique<clock_only>()),
      jobs_(std::make_unique<jobs_of_child>(*this)),
      parked_out_(state_, state_.first_writer(index) + state_.header().threads, news) {
  const shared_header& h = state_.header();
  if (index >= h.processes) throw std::runtime_error("cannot join the pool: it has no such child");
  if (h.bodies >= 0) {
    void* const mapped = mmap(nullptr, h.bodies_bytes, PROT_READ, MAP_SHARED, h.bodies, 0);
    if (mapped == MAP_FAILED) throw std::runtime_error("cannot join the pool: the memory of its messages is not there");
    bodies_ = static_cast<const char*>(mapped);
    close(h.bodies);
  }
  follow_parent(memory);
  pthread_atfork(nullptr, nullptr, note_copy);

  for (std::uint32_t i = h.parked; i > 0; --i) parked_free_.push_back(i - 1);

  settings_.tasks = &tasks;
  settings_.default_task = h.default_task;
  settings_.retries.max_retries = h.max_retries;
  settings_.retries.backoff_base = std::chrono::milliseconds(h.backoff_base_ms);
  settings_.retries.backoff_cap = std::chrono::milliseconds(h.backoff_cap_ms);
  settings_.unknown_task_patience = std::chrono::milliseconds(h.unknown_task_patience_ms);
  settings_.worker = h.worker;
  settings_.log = &log;
  settings_.control = jobs_.get();
  settings_.stop_flag = &h.stopping;
  parked_times_ = std::make_unique<shared_times>(state_.times(state_.first_writer(index) + h.threads));
  settings_.parked_times = parked_times_.get();
}

pool_child::~pool_child() {
  for (std::thread& t : threads_) t.join();
  if (!interrupts_.joinable()) return;
  over_.store(true, std::memory_order_relaxed);
  state_.header().interrupts.fetch_add(1, std::memory_order_seq_cst);
  os::futex_wake(state_.header().interrupts, INT_MAX);
  interrupts_.join();
}

void pool_child::tell(std::string_view name, std::string_view value) {
  outcome_writer(state_, state_.first_writer(index_), news_).fact(name, value);
}

void pool_child::find_backoffs_by(backoff_finder finder) { find_backoff_ = std::move(finder); }

void pool_child::start() {
  outcome_writer out(state_, state_.first_writer(index_), news_);
  for (const auto& task : settings_.tasks->tasks()) {
    out.task({task->name, task->queue, task->max_retries, task->hard_limit.count(), task->signature, task->source});
  }
  state_.child(index_).state.store(static_cast<std::uint32_t>(child_state::ready), std::memory_order_seq_cst);
  out.notify();

  const std::uint32_t count = count_threads();
  running_threads_ = count;
  for (std::uint32_t t = 0; t < count && count > 1; ++t) threads_.emplace_back([this, t] { serve(t); });
  const signals_blocked blocked;
  interrupts_ = std::thread([this] { watch_interrupts(); });
}

std::uint32_t pool_child::count_threads() const noexcept {
  return lane_ == kQuarantineLane ? 1 : state_.header().threads;
}

void pool_child::serve_here(const std::function<void()>& on_signal) {
  if (count_threads() == 1) serve(0, on_signal);
}

void pool_child::watch_interrupts() {
  const shared_header& h = state_.header();
  std::vector<handler_context*> contexts;
  for (const auto& task : settings_.tasks->tasks()) {
    if (task->context == nullptr) continue;
    if (std::find(contexts.begin(), contexts.end(), task->context) == contexts.end()) contexts.push_back(task->context);
  }
  std::uint64_t next = h.interrupted.load(std::memory_order_acquire);
  std::uint64_t question = 0;
  while (!over_.load(std::memory_order_relaxed)) {
    const std::uint32_t seen = h.interrupts.load(std::memory_order_seq_cst);
    if (h.cut_off.load(std::memory_order_seq_cst)) return cut_off(contexts);
    const std::uint64_t all = h.interrupted.load(std::memory_order_acquire);
    next = std::max(next, all > kInterruptedIds ? all - kInterruptedIds : 0);
    for (; next < all; ++next) {
      const auto& entry = h.interrupted_ids[next % kInterruptedIds];
      const std::string job(entry.text, entry.size);
      if (entry.stack_from == kNoChild) {
        for (handler_context* const context : contexts) context->interrupt(job);
      } else if (entry.stack_from == index_) {
        const std::optional<std::string> stack = contexts.empty() ? std::string() : contexts.front()->stack_of(job);
        const std::lock_guard<std::mutex> lock(parked_mutex_);
        parked_out_.stack(job, stack);
        parked_out_.notify();
      }
    }
    const std::uint64_t asked = state_.child(index_).backoff.asked;
    if (asked != 0 && std::exchange(question, asked) != asked) answer_backoff(asked);
    if (!over_.load(std::memory_order_relaxed)) os::futex_wait(h.interrupts, seen);
  }
}

void pool_child::answer_backoff(std::uint64_t question) {
  shared_backoff& shared = state_.child(index_).backoff;
  std::optional<std::int64_t> delay = -1;
  for (const auto& task : settings_.tasks->tasks()) {
    if (task->key != shared.task || !find_backoff_) continue;
    delay = find_backoff_(task->name, shared.failures);
    break;
  }
  if (!delay) return;
  shared.delay_ms = *delay;
  shared.answered = question;
  parked_out_.notify();
}

void pool_child::cut_off(const std::vector<handler_context*>& contexts) {
  if (contexts.empty()) end_copy_();
  leave();  // first, so that a thread whose outcome is dropped takes no other line
  why_silent.store(silence::cut_off, std::memory_order_seq_cst);
  for (handler_context* const context : contexts) context->interrupt_all();
}

bool pool_child::wait_ended(std::uint32_t milliseconds) {
  {
    std::unique_lock<std::mutex> lock(ended_mutex_);
    if (!ended_.wait_for(lock, std::chrono::milliseconds(milliseconds), [this] { return running_threads_ == 0; })) {
      return false;
    }
  }
  std::unique_lock<std::mutex> lock(parked_mutex_);
  return parked_ended_.wait_for(lock, std::chrono::milliseconds(milliseconds), [this] { return parked_running_ == 0; });
}

bool pool_child::retired() const noexcept { return state_.child(index_).is_leaving(); }

void pool_child::count_line() noexcept {
  if (++taken_ >= max_jobs_) leave();
}

void pool_child::leave() noexcept {
  state_.child(index_).used_up.store(1, std::memory_order_seq_cst);
  state_.lane(lane_).bell.fetch_add(1, std::memory_order_seq_cst);
  os::futex_wake(state_.lane(lane_).bell, INT_MAX);  // its other threads end
}

void pool_child::serve(std::uint32_t thread, const std::function<void()>& on_signal) {
  const std::uint32_t number = state_.first_writer(index_) + thread;
  const shared_lane& lane = state_.lane(lane_);
  const crash_scope recorded(thread);
  {
    attempt_runner runner(settings_, *clock_, &state_.times(number));
    thread_state own{number, runner};
    bool first = false;  // the last lines were urgent ones; other lanes then get a turn
    while (!retired()) {
      const std::uint32_t rung = lane.bell.load(std::memory_order_acquire);
      if (lane_ == kQuarantineLane) {
        if (run_lane(lane_, own)) continue;
      } else {
        if (run_lane(kReservedLane, own)) continue;
        const bool again = std::exchange(first, false);
        if (!again) first = run_lane(kFirstLane, own);
        if (first) continue;
        if (run_queues(own) || again) continue;
      }
      if (state_.header().closed.load(std::memory_order_acquire) != 0 || retired()) break;
      runner.rest();
      if (os::futex_wait(lane.bell, rung) && on_signal) on_signal();
      own.woken = true;
    }
    if (own.woken) os::futex_wake(lane.bell, 1);  // the wake-up may have been meant for a thread that continues
  }
  const std::lock_guard<std::mutex> lock(ended_mutex_);
  --running_threads_;
  ended_.notify_all();
}

bool pool_child::run_queues(thread_state& thread) {
  const auto run = [&](job_priority priority) {
    const auto level = static_cast<std::size_t>(priority);
    const std::uint32_t queues = state_.header().queues[level].load(std::memory_order_acquire);
    // All threads share the turns, so a round takes as many as there are queues.
    std::atomic<std::uint32_t>& last = state_.header().last_turn[level];
    std::uint32_t turn = last.load(std::memory_order_relaxed);
    for (std::uint32_t i = 0; i < queues; ++i) {
      turn = turn + 1 < queues ? turn + 1 : 0;
      if (queues > 1 && has_blocks(queue_lane(priority, turn))) last.store(turn, std::memory_order_relaxed);
      if (run_lane(queue_lane(priority, turn), thread)) return true;
    }
    return false;
  };
  if (state_.header().prioritized.load(std::memory_order_relaxed) == 0) return run(job_priority::normal);
  if (std::none_of(thread.order.now().begin(), thread.order.now().end(), run)) return false;
  thread.order.started();
  return true;
}

bool pool_child::run_lane(std::uint32_t number, thread_state& thread) {
  shared_lane& lane = state_.lane(number);
  shared_writer& w = state_.writer(thread.writer);
  const std::uint64_t before = w.started.load(std::memory_order_relaxed);
  // A block whose lines other threads have taken does not use up the lane's turn.
  while (w.started.load(std::memory_order_relaxed) == before) {
    std::uint64_t next = lane.head.load(std::memory_order_acquire);
    if (next >= lane.tail.load(std::memory_order_acquire) || retired()) return false;
    const block_key key = make_key(number, next);
    const shared_lane::entry& entry = lane.entries[next % kLaneEntries];
    w.at.store(key, std::memory_order_seq_cst);
    // In this order, because the entry may become another block's while this thread is stopped here.
    const std::uint64_t at = entry.block.load(std::memory_order_acquire);
    faults::hit(faults::point::in_block);
    bool all = true;
    if (key != 0 && entry.key.load(std::memory_order_seq_cst) == key) {
      enter_block();
      const block_view block = state_.block(at);
      if (thread.woken) wake_next(block, thread.woken);
      if (block.head().reserves.load(std::memory_order_relaxed) == static_cast<std::uint32_t>(reservation::none)) {
        all = run_block(thread.writer, thread.runner, block, key);
      } else {
        hold_thread(thread, block, key);
      }
      leave_block();
    }
    w.at.store(0, std::memory_order_release);
    // Otherwise it is retired, or other lines go first.
    if (all) lane.head.compare_exchange_strong(next, next + 1, std::memory_order_acq_rel);
  }
  return true;
}

void pool_child::hold_thread(thread_state& thread, block_view block, block_key key) {
  shared_writer& w = state_.writer(thread.writer);
  shared_block& head = block.head();
  w.running.store(pack(key, kTaking), std::memory_order_release);
  if (head.cursor.fetch_add(1, std::memory_order_acq_rel) == 0) {
    w.running.store(pack(key, 0), std::memory_order_release);
    w.started.fetch_add(1, std::memory_order_relaxed);
    thread.runner.rest();
    constexpr auto kHeld = static_cast<std::uint32_t>(reservation::held);
    auto wanted = static_cast<std::uint32_t>(reservation::wanted);
    if (head.reserves.compare_exchange_strong(wanted, kHeld)) parked_out_.notify();
    while (head.reserves.load(std::memory_order_acquire) == kHeld) os::futex_wait(head.reserves, kHeld);
    block.set_ended(thread.writer, 0);
  }
  w.running.store(0, std::memory_order_release);
  check_complete(block);
}

// Wakes one thread at a time, as thread_pool does, because threads that are woken for a group of quick lines usually
// find nothing to do. This thread must wake the next one, until it has done so or sleeps again: its own line may be the
// last one of a block while another block waits in another lane. If it dies or is stopped before that, the others sleep
// until the pool's next tick. Further blocks are no reason, because the worker process wakes a thread for each.
void pool_child::wake_next(block_view block, bool& woken) noexcept {
  const shared_block& head = block.head();
  if (head.cursor.load(std::memory_order_relaxed) + 1 >= head.lines) return;
  woken = false;
  os::futex_wake(state_.lane(lane_).bell, 1);
}

bool pool_child::has_blocks(std::uint32_t lane) const noexcept {
  const shared_lane& l = state_.lane(lane);
  return l.head.load(std::memory_order_acquire) < l.tail.load(std::memory_order_acquire);
}

bool pool_child::chooses_again(std::uint32_t lane) const noexcept {
  if (state_.header().prioritized.load(std::memory_order_relaxed) == 0) return false;
  for (std::uint32_t level = 0; level < kPriorities; ++level) {
    const std::uint32_t first = queue_lane(static_cast<job_priority>(level), 0);
    const std::uint32_t end = first + state_.header().queues[level].load(std::memory_order_acquire);
    for (std::uint32_t other = first; other < end; ++other) {
      if (other != lane && has_blocks(other)) return true;
    }
  }
  return false;
}

bool pool_child::run_block(std::uint32_t writer, attempt_runner& runner, block_view block, block_key key) {
  shared_writer& w = state_.writer(writer);
  shared_block& head = block.head();
  runner.begin({{block.id(), head.id_size},
                {block.queue(), head.queue_size},
                head.unknown_since,
                head.wants_results != 0,
                {block.reply(), head.reply_size},
                head.tells_start != 0,
                head.due,
                head.starts_once != 0});
  line_sink sink(*this, writer);
  sink.begin(block, key);
  const std::uint32_t turn = state_.header().turn.load(std::memory_order_relaxed);
  const std::uint64_t before = w.started.load(std::memory_order_relaxed);
  std::uint64_t started = before;
  // Computed once, because it costs as much as everything else that is done here for a line.
  const std::uint32_t* const offsets = block.offsets();
  const char* const body = head.body_at == shared_block::kCopied ? block.body() : bodies_ + head.body_at;
  bool all = true;
  for (;;) {
    // Others can go first only after this thread has started a line, because there may always be new ones.
    if (retired() || (started != before && lane_of(key) >= kQueueLane &&
                      (has_blocks(kFirstLane) || state_.header().turn.load(std::memory_order_relaxed) != turn ||
                       chooses_again(lane_of(key))))) {
      all = false;
      break;
    }
    if (runner.must_wait()) {
      if (head.cursor.load(std::memory_order_relaxed) >= head.lines) break;
      runner.wait();
      continue;
    }
    if (max_jobs_ != 0 && taking_++ >= max_jobs_) {
      --taking_;
      all = false;
      break;
    }
    // Set before the cursor moves. So a process that checks a dead or a living writer knows that a line may be in
    // between.
    w.running.store(pack(key, kTaking), std::memory_order_release);
    const std::uint32_t line = head.cursor.fetch_add(1, std::memory_order_acq_rel);
    if (line >= head.lines) {
      if (max_jobs_ != 0) --taking_;
      break;
    }
    faults::hit(faults::point::in_take);
    w.running.store(pack(key, line), std::memory_order_release);
    w.started.store(++started, std::memory_order_relaxed);
    if (max_jobs_ != 0) count_line();
    sink.begin(line);
    faults::hit(faults::point::in_child);
    runner.run({body + offsets[line], offsets[line + 1] - 1 - offsets[line]}, block.index(line), sink);
  }
  runner.end();
  if (is_cut_off()) return false;  // its line counts as running, since it may be one that must not start twice
  w.running.store(0, std::memory_order_release);
  check_complete(block);
  return all;
}

bool pool_child::is_silent() const {
  if (why_silent.load(std::memory_order_relaxed) == silence::none) return false;
  if (!is_cut_off()) end_copy_();
  return true;
}

void pool_child::check_complete(block_view block) const noexcept {
  std::atomic<std::size_t>& shared = state_.child(index_).refusing_server;
  if (const std::size_t own = refusing_server; own != shared.load(std::memory_order_relaxed)) shared = own;
  // All writers change the same word, so their changes have an order, and the last writer sees all bits.
  if (block.head().complete.fetch_or(0, std::memory_order_acq_rel) != 0) return;
  if (block.all_ended() && block.head().complete.exchange(1, std::memory_order_acq_rel) == 0) parked_out_.notify();
}

shared_parked* pool_child::park(packed_line line, std::int64_t limit) {
  const std::lock_guard<std::mutex> lock(parked_mutex_);
  if (parked_free_.empty()) return nullptr;
  shared_parked& slot = state_.parked(index_, parked_free_.back());
  parked_free_.pop_back();
  ++parked_running_;
  slot.has_begun.store(false, std::memory_order_relaxed);
  slot.limit.store(limit, std::memory_order_relaxed);
  slot.running.store(line, std::memory_order_release);
  return &slot;
}

void pool_child::unpark(shared_parked& slot) {
  slot.limit.store(0, std::memory_order_relaxed);
  slot.running.store(0, std::memory_order_release);
  parked_free_.push_back(static_cast<std::uint32_t>(&slot - &state_.parked(index_, 0)));
}

}  // namespace leveret::core
