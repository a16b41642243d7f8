#include "pools/processes.hpp"

#include <sys/wait.h>

#include <algorithm>
#include <climits>
#include <csignal>
#include <cstring>
#include <iterator>
#include <utility>

#include "base/faults.hpp"
#include "base/system.hpp"

namespace leveret::core {
namespace {

/// From when on a child that still loads is worth a warning.
constexpr std::chrono::seconds kLongLoad{30};
/// The time for exit functions and destructors in the libraries of handlers.
constexpr std::chrono::seconds kExitTime{5};

void copy_name(char* to, std::size_t room, const std::string& from, const char* what) {
  if (from.size() >= room) {
    throw std::runtime_error("cannot start the pool: the " + std::string(what) + " is longer than " +
                             std::to_string(room - 1) + " bytes");
  }
  std::memcpy(to, from.c_str(), from.size() + 1);
}

/// With one thread there is no extra child, because its user may rely on one job at a time.
std::uint32_t most_children(const process_settings& settings) {
  // After an interrupted job, a child is replaced to end the programs that the job has started.
  const bool recycles = settings.max_jobs_per_child != 0 || settings.max_bytes_per_child != 0 || settings.interrupts;
  return settings.processes + (recycles && settings.threads > 1 ? 2 : 1);
}

std::uint64_t arena_bytes(const shared_state& state) {
  const auto all = static_cast<std::int64_t>(state.header().bytes - state.arena());
  return static_cast<std::uint64_t>(faults::threshold("LEVERET_ARENA_BYTES", all));
}

}  // namespace

process_pool::process_pool(process_settings settings)
    : settings_(std::move(settings)),
      state_(shared_state::shape{most_children(settings_), settings_.threads, settings_.parked}),
      arena_(state_.arena(), arena_bytes(state_)),
      readers_(state_.writers()),
      statuses_(most_children(settings_)) {
  shared_header& h = state_.header();
  copy_name(h.worker, sizeof h.worker, settings_.worker, "worker's name");
  copy_name(h.default_task, sizeof h.default_task, settings_.default_task, "default task's name");
  h.max_retries = settings_.retries.max_retries;
  h.backoff_base_ms = settings_.retries.backoff_base.count();
  h.backoff_cap_ms = settings_.retries.backoff_cap.count();
  h.unknown_task_patience_ms = run_settings{}.unknown_task_patience.count();
  h.max_jobs_per_child = settings_.max_jobs_per_child;
  h.quarantine = quarantine();
  h.bodies = bodies_.memory();
  h.bodies_bytes = bodies_.bytes();
  charging_.retries = settings_.retries;
  charging_.worker = settings_.worker;
  charging_.default_task = settings_.default_task;
  child_processes::events on;
  on.starting = settings_.waiting_process;
  on.news = [this] {
    const std::lock_guard<std::mutex> with_loop(news_mutex_);
    std::unique_lock<std::mutex> lock(mutex_);
    if (attached_) {
      lock.unlock();
      loop_->post_or_run([this] { look(); });
    } else {
      changed_.notify_all();
    }
  };
  on.ended = [this](const child_end& end) {
    const std::lock_guard<std::mutex> lock(mutex_);
    --alive_;
    changed_.notify_all();
    if (attached_) {
      loop_->post([this, end] { on_child_end(end); });
    } else {
      early_ends_.push_back(end);
    }
  };
  if (settings_.preload) {
    on.template_ended = [this](const child_end& end) {
      const std::lock_guard<std::mutex> lock(mutex_);
      if (!attached_) return;
      loop_->post([this, end] {
        log_->log(LEVERET_WARNING, "template_ended", {},
                  "process " + std::to_string(end.pid) + ", from which the others are forked, " + describe(end) +
                      "; no job ran in it, and a new one imports the app");
      });
    };
  }
  processes_ = std::make_unique<child_processes>(settings_.command, state_.memory(), bodies_.memory(), std::move(on),
                                                 settings_.adopt, settings_.program);
}

process_pool::~process_pool() { stop(); }

// ---- starting ----

child_description process_pool::start(log_sink* log) {
  log_ = log;
  std::uint32_t started = 0;
  while (started < std::min(1 + settings_.start_early, settings_.processes)) start_child(started++);
  auto deadline = clock::time_point::max();
  child_description first;
  std::unique_lock<std::mutex> lock(mutex_);
  for (;;) {
    if (!early_ends_.empty()) {
      const child_end end = early_ends_.front();
      lock.unlock();
      if (end.error.empty() && WIFEXITED(end.status) && WEXITSTATUS(end.status) == 2) {
        throw child_refused("the worker's processes do not start");
      }
      if (!end.error.empty()) throw std::runtime_error("cannot start the worker's processes: one " + end.error);
      throw std::runtime_error("cannot start the worker's processes: process " + std::to_string(end.pid) + " " +
                               describe(end) + " before it was ready; what it printed says why, or else a debugger");
    }
    state_.header().news.exchange(0, std::memory_order_seq_cst);  // on ARM64, later loads could pass a store
    std::uint32_t ready = 0;
    for (std::uint32_t i = 0; i < settings_.processes; ++i) {
      const auto state = static_cast<child_state>(state_.child(i).state.load(std::memory_order_acquire));
      if (state == child_state::ready && processes_->pid(i) != 0) ++ready;
      // Also before the child is ready, because its tasks may not fit into the ring.
      const std::uint32_t writer = state_.first_writer(i);
      child_description others;  // the same as the first
      readers_[writer].read(state_, writer, [](const outcome_event&) {}, i == 0 ? first : others);
    }
    if (ready == settings_.processes || clock::now() >= deadline) break;
    if (ready > 0 && state_.header().may_load.load(std::memory_order_relaxed) == 0) {
      lock.unlock();
      let_load();
      for (; started < settings_.processes; ++started) start_child(started);
      deadline = clock::now() + settings_.others_patience;
      lock.lock();
      continue;
    }
    // A signal handler cannot notify a condition variable, so the question is asked from time to time.
    changed_.wait_until(lock, std::min(deadline, clock::now() + settings_.tick));
    if (settings_.stopped && settings_.stopped()) {
      lock.unlock();
      throw start_stopped("the worker was stopped before its processes were ready");
    }
    lock.unlock();
    note_loading();
    lock.lock();
  }
  lock.unlock();
  let_load();
  defers_ = first.facts.count(kFactDefers) != 0;
  watchdog_.learn(first.facts[kFactResourceLimits]);
  return first;
}

void process_pool::let_load() noexcept {
  state_.header().may_load.store(1, std::memory_order_seq_cst);
  os::futex_wake(state_.header().may_load, INT_MAX);
}

void process_pool::note_loading() {
  // No limit ends a child that is stopped between two jobs.
  const auto is_stopped = [this](std::uint32_t child) {
    return !placed_.empty() && running_of(child).empty() &&
           os::describe_process(processes_->pid(child)).find(", stopped") != std::string::npos;
  };
  bool is_ready = false;
  for (std::uint32_t child = 0; child < statuses_.size() && log_ != nullptr; ++child) {
    process_status& status = statuses_[child];
    const auto state = static_cast<child_state>(state_.child(child).state.load(std::memory_order_relaxed));
    is_ready = is_ready || (status.running && state == child_state::ready && !is_stopped(child));
    if (!status.running || state != child_state::starting) continue;
    if (child != 0 && state_.header().may_load.load(std::memory_order_relaxed) == 0) {
      status.started = clock::now();  // it only waits for the first
    }
    const auto took = std::chrono::duration_cast<std::chrono::seconds>(clock::now() - status.started);
    if (took < status.next_note) continue;
    status.next_note = 2 * took;
    log_->log(took < kLongLoad ? LEVERET_INFO : LEVERET_WARNING, "child_loading", {},
              "process " + std::to_string(processes_->loading_pid(child)) +
                  (settings_.program.variables ? " has been running main" : " has been importing the app") +
                  " or entering its lifespan for " + std::to_string(took.count()) +
                  " s; it takes jobs when that is done");
  }
  if (is_ready && settings_.on_ready) settings_.on_ready();
}

void process_pool::attach(loop& l, const registry& tasks, log_sink& log, job_control& control) {
  loop_ = &l;
  control_ = &control;
  tasks_ = &tasks;
  log_ = &log;
  watchdog_.learn(tasks);
  charging_.tasks = &tasks;
  charging_.log = &log;
  l.post([this] {
    timer_ = loop_->after(settings_.tick, [this] { tick(); });
    std::vector<child_end> early;
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      attached_ = true;
      early.swap(early_ends_);
    }
    for (const child_end& end : early) on_child_end(end);
    look();
  });
}

void process_pool::start_child(std::uint32_t child) {
  if (statuses_[child].running) return;
  statuses_[child] = {};
  watchdog_.reset(child);
  statuses_[child].running = true;
  statuses_[child].started = statuses_[child].last_open = clock::now();
  state_.child(child).state.store(static_cast<std::uint32_t>(child_state::starting), std::memory_order_relaxed);
  state_.child(child).used_up.store(0, std::memory_order_relaxed);
  state_.child(child).retired.store(0, std::memory_order_seq_cst);
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    ++alive_;
  }
  processes_->start(child);
}

std::vector<pid_t> process_pool::pids() const {
  std::vector<pid_t> all;
  all.reserve(settings_.processes);
  for (std::uint32_t i = 0; i < settings_.processes; ++i) all.push_back(processes_->pid(i));
  return all;
}

// ---- giving work ----

std::optional<std::uint32_t> process_pool::busy_threads() const {
  std::uint32_t busy = 0;
  for (std::uint32_t child = 0; child < statuses_.size(); ++child) {
    if (child == quarantine() || !statuses_[child].running) continue;
    for (std::uint32_t t = 0; t < settings_.threads; ++t) {
      if (state_.writer(state_.first_writer(child) + t).running.load(std::memory_order_relaxed) != 0) ++busy;
    }
  }
  return std::min(busy, handler_threads());
}

bool process_pool::has_free_thread() const {
  for (std::uint32_t child = 0; child < statuses_.size(); ++child) {
    const shared_child& c = state_.child(child);
    if (child == quarantine() || !statuses_[child].running || c.is_leaving()) continue;
    if (static_cast<child_state>(c.state.load(std::memory_order_relaxed)) != child_state::ready) continue;
    for (std::uint32_t t = 0; t < settings_.threads; ++t) {
      // A thread that waits for room among the coroutines has parked its line, but is still in its block.
      const shared_writer& w = state_.writer(state_.first_writer(child) + t);
      if (w.running.load(std::memory_order_relaxed) == 0 && w.at.load(std::memory_order_relaxed) == 0) return true;
    }
  }
  return false;
}

std::shared_ptr<work> process_pool::run(delivery d, work::ended on_ended) {
  const std::uint32_t lane = lanes_.enter(d.msg.queue);
  return run_in(lane, std::move(d), std::move(on_ended));
}

std::shared_ptr<work> process_pool::run_next(delivery d, work::ended on_ended) {
  return run_in(kFirstLane, std::move(d), std::move(on_ended));
}

std::shared_ptr<work> process_pool::reserve(delivery d, work::ended then) {
  const std::uint32_t lane = lanes_.enter(d.msg.queue);
  return run_in(lane, std::move(d), std::move(then), true);
}

std::shared_ptr<work> process_pool::run_reserved(delivery d, work::ended on_ended) {
  return run_in(kReservedLane, std::move(d), std::move(on_ended));
}

std::shared_ptr<work> process_pool::run_in(std::uint32_t lane, delivery d, work::ended on_ended, bool reserves) {
  auto w = std::make_shared<process_work>(std::move(d), *this, lane, std::move(on_ended));
  w->reserves_ = reserves;
  ++w->open_;
  waiting_lines all{w, {}};
  if (waiting_.count(lane) != 0 || !place_one(lane, all)) waiting_[lane].push_back(std::move(all));
  return w;
}

std::vector<const times_table*> process_pool::times() const {
  std::vector<const times_table*> all{times_.get()};
  for (std::uint32_t w = 0; w < state_.writers(); ++w) all.push_back(&state_.times(w));
  return all;
}

void process_pool::cancel(std::string_view job_id, unix_ms time) { state_.cancelled().add(job_id, time); }

bool process_pool::kill_job(std::string_view job_id) {
  if (!closing_ && settings_.interrupts) watchdog_.cancel(job_id);
  return true;
}

bool process_pool::is_quarantine_used() const {
  return std::any_of(placed_.begin(), placed_.end(),
                     [](const auto& placed) { return lane_of(placed.first) == kQuarantineLane; });
}

void process_pool::place() {
  for (auto each = waiting_.begin(); each != waiting_.end();) {
    auto& [lane, waiting] = *each;
    // What has no room is placed when another block has ended.
    while (!waiting.empty() && place_one(lane, waiting.front())) waiting.pop_front();
    each = waiting.empty() ? waiting_.erase(each) : std::next(each);
  }
}

bool process_pool::place_one(std::uint32_t lane_number, const waiting_lines& what) {
  if (lane_number == kQuarantineLane) {
    // Only one suspect at a time, even if attempts continue without a thread.
    if (is_quarantine_used()) return false;
    quarantine_used_ = loop_->now();
    start_child(quarantine());
  }
  shared_lane& lane = state_.lane(lane_number);
  std::uint64_t number = lane.tail.load(std::memory_order_relaxed);
  while (make_key(lane_number, number) == 0 || placed_.count(make_key(lane_number, number)) != 0) ++number;
  shared_lane::entry& entry = lane.entries[number % kLaneEntries];
  if (const block_key older = entry.key.load(std::memory_order_relaxed); older != 0) {
    // Threads need the entry only to find lines. So a long job does not hold up the blocks behind it.
    const shared_block& head = placed_.at(older).view.head();
    if (head.cursor.load(std::memory_order_relaxed) < head.lines) return false;
    entry.key.store(0, std::memory_order_seq_cst);
  }

  process_work& w = *what.owner;
  const message& m = w.what().msg;
  const bool prioritized = state_.header().prioritized.load(std::memory_order_relaxed) != 0;
  const std::string_view queue = prioritized ? without_priority(m.queue) : m.queue;  // as handlers see it
  const bool some = !what.which.empty();
  const auto lines = some ? static_cast<std::uint32_t>(what.which.size()) : w.lines();
  const std::optional<std::size_t> shared = some ? std::nullopt : bodies_.find(m.data);
  std::size_t body_size = some || shared ? 0 : m.data.size();
  if (some) {
    for (const std::uint32_t i : what.which) body_size += w.line(i).size() + 1;
  }
  const std::uint32_t bitmaps = state_.writers() + 1;
  const std::string_view reply = m.progress_address();
  const std::uint64_t bytes =
      block_view::bytes_for(lines, bitmaps, m.id.size(), queue.size(), reply.size(), body_size, some);
  const auto at = arena_.take(bytes);
  if (!at) return false;

  const block_key key = make_key(lane_number, number);
  const block_view view = state_.block(*at);
  shared_block& head = view.head();
  head.key = key;
  head.bytes = bytes;
  head.lines = lines;
  head.words = (lines + 63) / 64;
  head.id_size = static_cast<std::uint32_t>(m.id.size());
  head.queue_size = static_cast<std::uint32_t>(queue.size());
  head.body_size = static_cast<std::uint32_t>(body_size);
  head.body_at = shared ? *shared : shared_block::kCopied;
  head.bitmaps = bitmaps;
  const message_view said = view_of(m);
  head.unknown_since = said.unknown_since;
  head.wants_results = said.wants_results ? 1 : 0;
  head.tells_start = said.tells_start ? 1 : 0;
  head.starts_once = said.starts_once ? 1 : 0;
  head.due = said.due;
  head.reply_size = static_cast<std::uint32_t>(reply.size());
  head.renumbered = some ? 1 : 0;
  head.cursor.store(0, std::memory_order_relaxed);
  head.complete.store(0, std::memory_order_relaxed);
  head.reserves.store(static_cast<std::uint32_t>(w.reserves_ ? reservation::wanted : reservation::none),
                      std::memory_order_relaxed);
  for (std::uint32_t b = 0; b < bitmaps; ++b) {
    for (std::uint32_t i = 0; i < head.words; ++i) view.bitmap(b)[i].store(0, std::memory_order_relaxed);
    view.task(b).store(kNoTask, std::memory_order_relaxed);
  }
  std::memcpy(view.id(), m.id.data(), m.id.size());
  std::memcpy(view.queue(), queue.data(), queue.size());
  std::memcpy(view.reply(), reply.data(), reply.size());
  char* body = view.body();
  std::uint32_t* offsets = view.offsets();
  if (some) {
    std::uint32_t position = 0;
    for (std::uint32_t i = 0; i < lines; ++i) {
      const std::string_view line = w.line(what.which[i]);
      view.indexes()[i] = what.which[i];
      offsets[i] = position;
      std::memcpy(body + position, line.data(), line.size());
      position += static_cast<std::uint32_t>(line.size());
      body[position++] = '\n';
    }
    offsets[lines] = position;
  } else {
    if (body_size != 0) std::memcpy(body, m.data.data(), body_size);
    const std::vector<std::uint32_t>& from = w.offsets();
    std::copy(from.begin(), from.end(), offsets);
  }
  std::memset(body + body_size, 0, body::kPadding);

  placed_.emplace(key, placed_block{what.owner, *at, bytes, view, shared ? m.data : core::body()});
  w.placed_.push_back(key);
  entry.block.store(*at, std::memory_order_release);
  entry.key.store(key, std::memory_order_seq_cst);
  lane.tail.store(number + 1, std::memory_order_release);
  // Makes threads in the middle of a message check which lines go first.
  if (lane_number >= queue_lane(job_priority::high, 0) && lane_number < queue_lane(job_priority::normal, 0)) {
    state_.header().turn.fetch_add(1, std::memory_order_relaxed);
  }
  // A woken thread wakes the next one if there is more to do. If it dies first, the others sleep until the next tick.
  ring(lane_number, 1);
  return true;
}

void process_pool::ring(std::uint32_t lane, int sleepers) noexcept {
  std::atomic<std::uint32_t>& bell = state_.lane(lane == kQuarantineLane ? kQuarantineLane : kQueueLane).bell;
  bell.fetch_add(1, std::memory_order_seq_cst);
  os::futex_wake(bell, sleepers);
}

// ---- ending ----

void process_pool::cut_off(const std::function<bool()>& hurried) {
  if (hurried()) return;
  closing_ = true;
  shared_header& h = state_.header();
  h.cut_off.store(true, std::memory_order_seq_cst);
  h.interrupts.fetch_add(1, std::memory_order_seq_cst);
  os::futex_wake(h.interrupts, INT_MAX);
  for (const auto end = clock::now() + kCleanupTime; clock::now() < end && !hurried();) {
    std::unique_lock<std::mutex> lock(mutex_);
    if (changed_.wait_until(lock, std::min(end, clock::now() + settings_.tick), [this] { return alive_ == 0; })) return;
  }
}

bool process_pool::abandon() {
  closing_ = true;
  processes_->stop();
  return true;
}

void process_pool::stop() {
  if (loop_ != nullptr) {
    // Tasks on the loop must not use the pool after its end.
    std::mutex done_mutex;
    std::condition_variable done;
    bool quiet = false;
    loop_->post([&] {
      closing_ = true;
      loop_->cancel(timer_);
      loop_->cancel(turn_timer_);
      const std::lock_guard<std::mutex> lock(done_mutex);
      quiet = true;
      done.notify_all();
    });
    std::unique_lock<std::mutex> lock(done_mutex);
    done.wait(lock, [&] { return quiet; });
    lock.unlock();
    {
      const std::scoped_lock events(news_mutex_, mutex_);
      attached_ = false;
    }
    loop_ = nullptr;
  }
  state_.header().closed.store(1, std::memory_order_seq_cst);
  let_load();  // children that still wait then end
  for (const std::uint32_t lane : {kQuarantineLane, kQueueLane}) ring(lane, INT_MAX);
  {
    std::unique_lock<std::mutex> lock(mutex_);
    changed_.wait_for(lock, kExitTime, [this] { return alive_ == 0; });
  }
  processes_->stop(kExitTime);
}

}  // namespace leveret::core
