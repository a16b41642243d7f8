#include "pools/threads.hpp"

#include <algorithm>
#include <csignal>
#include <set>
#include <system_error>

namespace leveret::core {

namespace {

/// Passes the outcome of a parked line to its work. Keeps the work, because the line is still being read.
class parked_line final : public outcome_sink {
 public:
  parked_line(std::shared_ptr<thread_work> w, std::uint32_t line) : work_(std::move(w)), line_(line) {}

  void succeeded(const job_identity& who, std::string_view json, unix_ms started) override {
    work_->parked_succeeded(line_, work_->wants_results() ? &who.result_id : nullptr, who.result_line, json, started);
  }
  void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
              std::uint32_t attempts) override {
    work_->parked_failed(line_, std::move(failure), who.result_id, who.result_line, dead_reason, attempts);
  }
  void begun() override { work_->parked_begun(); }
  std::unique_ptr<outcome_sink> park() override { return nullptr; }  // it is already parked

 private:
  std::shared_ptr<thread_work> work_;
  std::uint32_t line_;
};

/// The line that a thread is running.
class thread_line final : public outcome_sink {
 public:
  thread_line(const std::shared_ptr<thread_work>& w, std::uint32_t thread)
      : work_(w), wants_results_(w->wants_results()), thread_(thread) {}

  void of_task(const registered_task& task) override { work_->of_task(thread_, task.key); }
  void succeeded(const job_identity& who, std::string_view json, unix_ms started) override {
    if (wants_results_) {
      work_->succeeded(thread_, who.result_id, who.result_line, json, started);
    } else {
      work_->succeeded(thread_);
    }
  }
  void failed(const job_identity& who, failed_line failure, std::string_view dead_reason,
              std::uint32_t attempts) override {
    work_->failed(thread_, std::move(failure), who.result_id, who.result_line, dead_reason, attempts);
  }
  std::unique_ptr<outcome_sink> park() override { return std::make_unique<parked_line>(work_, work_->park(thread_)); }

 private:
  const std::shared_ptr<thread_work>& work_;
  bool wants_results_;
  std::uint32_t thread_;
};

message_view seen_by_handlers(const message& m) {
  message_view seen = view_of(m);
  seen.queue = without_priority(seen.queue);
  return seen;
}

std::vector<own_times> make_tables(std::size_t count) {
  std::vector<own_times> all;
  all.reserve(count);
  for (std::size_t i = 0; i < count; ++i) all.push_back(make_times());
  return all;
}

}  // namespace

void run_line(attempt_runner& runner, const std::shared_ptr<thread_work>& w, std::uint32_t thread, std::uint32_t line) {
  thread_line sink(w, thread);
  runner.begin(seen_by_handlers(w->what().msg));
  runner.run(w->line(line), line, sink);
  runner.end();
}

void run_lines(attempt_runner& runner, const std::shared_ptr<thread_work>& w, std::uint32_t thread, thread_turn* turn) {
  runner.begin(seen_by_handlers(w->what().msg));
  thread_line sink(w, thread);
  std::uint32_t line = 0;
  while (turn == nullptr || !turn->is_over()) {
    while (runner.must_wait() && w->has_unstarted()) runner.wait();
    if (!w->take(thread, line)) break;
    runner.run(w->line(line), line, sink);
  }
  runner.end();
  w->leave(thread);
}

thread_pool::thread_pool(std::uint32_t threads, run_settings& settings, loop& l)
    : count_(threads), settings_(settings), loop_(l), times_(make_tables(threads + 1)), parked_times_(*times_.back()) {
  settings_.parked_times = &parked_times_;
  // No signal is blocked in these threads, because programs that handlers start would inherit that, and would not end
  // with SIGTERM. Linux delivers a process's signals to its main thread, unless that blocks them.
  threads_.reserve(count_);
  for (std::uint32_t i = 0; i < count_; ++i) threads_.emplace_back([this, i] { serve(i); });
}

thread_pool::~thread_pool() { stop(); }

std::shared_ptr<work> thread_pool::run(delivery d, work::ended on_ended) {
  lane& to = lanes_[d.msg.queue];
  return add(to, std::make_shared<thread_work>(std::move(d), count_, loop_, std::move(on_ended)));
}

std::shared_ptr<work> thread_pool::run_next(delivery d, work::ended on_ended) {
  lane& to = lanes_[d.msg.queue];
  return add(to, std::make_shared<thread_work>(std::move(d), count_, loop_, std::move(on_ended)), true);
}

std::shared_ptr<work> thread_pool::reserve(delivery d, work::ended then) {
  lane& to = lanes_[d.msg.queue];
  auto w = std::make_shared<thread_work>(std::move(d), count_, loop_, std::move(then));
  w->reserve_thread();
  return add(to, std::move(w));
}

std::shared_ptr<work> thread_pool::run_reserved(delivery d, work::ended on_ended) {
  return add(reserved_, std::make_shared<thread_work>(std::move(d), count_, loop_, std::move(on_ended)));
}

std::vector<const times_table*> thread_pool::times() const {
  std::vector<const times_table*> all;
  all.reserve(times_.size());
  for (const own_times& one : times_) all.push_back(one.get());
  return all;
}

bool thread_pool::kill_job(std::string_view job_id) {
  std::set<handler_context*> contexts;
  for (const auto& task : settings_.tasks->tasks()) {
    if (task->context != nullptr && contexts.insert(task->context).second) task->context->interrupt(job_id);
  }
  return !contexts.empty();
}

void thread_pool::find_stack(const std::string& job_id, const stack_reply& then) {
  stack_searches_.remove_if([](const std::future<void>& each) {
    return each.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
  });
  const auto& tasks = settings_.tasks->tasks();
  const auto task = std::find_if(tasks.begin(), tasks.end(), [](const auto& each) { return each->context != nullptr; });
  if (task == tasks.end()) return then(std::string());
  try {
    stack_searches_.push_back(std::async(std::launch::async, [this, context = (*task)->context, job_id, then] {
      loop_.post([then, stack = context->stack_of(job_id)] { then(stack); });
    }));
  } catch (const std::system_error&) {  // no more threads
    then(std::nullopt);
  }
}

std::shared_ptr<work> thread_pool::add(lane& to, std::shared_ptr<thread_work> w, bool first) {
  bool wake = false;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (to.works.empty()) queues_.fetch_add(1, std::memory_order_relaxed);
    first ? to.works.push_front(w) : to.works.push_back(w);
    if (&to != &reserved_ && !std::exchange(to.listed, true)) {
      turns_.at(static_cast<std::size_t>(to.priority)).push_back(&to);
    }
    wake = must_wake();
  }
  if (wake) changed_.notify_one();
  return w;
}

void thread_pool::prioritize(const std::string& queue, job_priority priority) {
  const std::lock_guard<std::mutex> lock(mutex_);
  lanes_[queue].priority = priority;
  prioritized_.store(true, std::memory_order_relaxed);
}

void thread_pool::remove_front(lane& from) {
  from.works.pop_front();
  if (from.works.empty()) queues_.fetch_sub(1, std::memory_order_relaxed);
}

// Whether to wake another thread. Only one is woken at a time, and it checks again after it has taken work. So a burst
// of messages costs a single system call.
bool thread_pool::must_wake() { return queues_ > 0 && idle_ > 0 && !std::exchange(waking_, true); }

thread_pool::lane* thread_pool::next_lane(job_priority priority) {
  std::list<lane*>& turns = turns_.at(static_cast<std::size_t>(priority));
  if (turns.empty()) return nullptr;
  turns.splice(turns.end(), turns, turns.begin());
  while (turns.front()->works.empty()) {
    turns.front()->listed = false;
    turns.pop_front();
    if (turns.empty()) return nullptr;
  }
  // A message whose lines have all started does not use up the lane's turn.
  auto& works = turns.front()->works;
  while (works.size() > 1 && !works.front()->has_unstarted()) works.pop_front();
  return turns.front();
}

thread_pool::lane* thread_pool::next_lane() {
  if (!reserved_.works.empty()) return &reserved_;
  if (!prioritized_.load(std::memory_order_relaxed)) return next_lane(job_priority::normal);
  for (const job_priority priority : order_.now()) {
    lane* next = next_lane(priority);
    if (next == nullptr) continue;
    // A message whose lines have all started is only removed.
    if (next->works.front()->has_unstarted()) order_.started();
    return next;
  }
  return nullptr;
}

std::shared_ptr<thread_work> thread_pool::next(const std::shared_ptr<thread_work>& exhausted, lane*& from,
                                               attempt_runner& runner) {
  std::unique_lock<std::mutex> lock(mutex_);
  // The first thread that finds all lines of a work started removes it. The others already see the next one.
  if (exhausted && !from->works.empty() && from->works.front() == exhausted) remove_front(*from);
  if (!stopping_ && queues_ == 0) {
    lock.unlock();
    runner.rest();  // it may take other locks
    // Short jobs end before the loop brings the next ones. If all processors are busy, the loop gets its chance now,
    // and the thread need not sleep and be woken for every few jobs.
    std::this_thread::yield();
    lock.lock();
    ++idle_;
    while (!stopping_ && queues_ == 0) {
      changed_.wait(lock);
      waking_ = false;  // also if another thread was faster
    }
    --idle_;
  }
  if (queues_ == 0) return nullptr;
  from = next_lane();
  std::shared_ptr<thread_work> taken = from->works.front();
  if (taken->lines() == 1) remove_front(*from);  // only one thread can run it
  const bool wake = must_wake();
  lock.unlock();
  if (wake) changed_.notify_one();
  return taken;
}

void thread_pool::serve(std::uint32_t thread) {
  attempt_runner runner(settings_, loop_, times_[thread].get());
  std::shared_ptr<thread_work> current;
  lane* from = nullptr;
  while ((current = next(current, from, runner)) != nullptr) {
    if (current->lines() == 1) {
      if (current->reserves()) {
        runner.rest();
        current->hold(thread);
      } else {
        run_lines(runner, current, thread);
      }
      current = nullptr;  // usually freed on the thread that created it
      continue;
    }
    thread_turn turn(queues_, prioritized_);
    run_lines(runner, current, thread, &turn);
    if (turn.was_over()) current = nullptr;
  }
}

void thread_pool::stop() {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    stopping_ = true;
  }
  changed_.notify_all();
  for (std::thread& t : threads_) {
    if (t.joinable()) t.join();
  }
}

}  // namespace leveret::core
