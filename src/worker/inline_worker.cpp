#include "worker/inline_worker.hpp"

#include <algorithm>
#include <condition_variable>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <set>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "base/manual_loop.hpp"
#include "base/wall_clock.hpp"
#include "handlers/attempt.hpp"
#include "handlers/cancelled_jobs.hpp"
#include "pools/pool.hpp"
#include "pools/threads.hpp"
#include "transports/default_url.hpp"
#include "transports/forwarding_transport.hpp"
#include "worker/intake/pauses.hpp"
#include "worker/tracker.hpp"
#include "worker/worker.hpp"

namespace leveret::core {
namespace {

/// Valid at any time of the sender's clock, which may be years away from the test's clock.
constexpr std::chrono::hours kProgressKept{24 * 365 * 100};

/// A job that a handler sends must not wait behind older ones in its queue, so the worker takes all messages.
constexpr std::uint32_t kAllMessages = 1U << 30;
constexpr std::uint64_t kAllBytes = std::uint64_t{1} << 60;

/// A manual loop whose thread can wait for posts from other threads.
class waiting_loop final : public loop {
 public:
  explicit waiting_loop(unix_ms wall) : inner_(wall) {}
  // All results of a post may have arrived, and led to this destructor, before the posting thread has left `post`.
  ~waiting_loop() override { const std::lock_guard<std::mutex> lock(mutex_); }

  void post(task t) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    inner_.post(std::move(t));
    ++posts_;
    posted_.notify_all();
  }
  timer_id at(clock::time_point when, task t) override { return inner_.at(when, std::move(t)); }
  void cancel(timer_id id) override { inner_.cancel(id); }
  [[nodiscard]] clock::time_point now() const override { return inner_.now(); }
  [[nodiscard]] unix_ms wall() const override { return inner_.wall(); }
  [[nodiscard]] bool on_loop() const override { return inner_.on_loop(); }

  [[nodiscard]] manual_loop& inner() noexcept { return inner_; }
  [[nodiscard]] std::uint64_t posts() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return posts_;
  }
  /// Waits until there is a post after `seen`.
  void wait_for_post(std::uint64_t seen) {
    std::unique_lock<std::mutex> lock(mutex_);
    posted_.wait(lock, [&] { return posts_ != seen; });
  }

 private:
  manual_loop inner_;
  std::mutex mutex_;
  std::condition_variable posted_;
  std::uint64_t posts_ = 0;
};

/// Runs lines on the threads that call `run_waiting`. Each call needs the worker's turn.
class inline_pool final : public pool {
 public:
  inline_pool(run_settings& settings, loop& l, bool nests)
      : settings_(settings), loop_(l), threads_(nests ? kAllMessages : 1) {}

  [[nodiscard]] std::uint32_t threads() const override { return threads_; }
  std::shared_ptr<work> run(delivery d, work::ended on_ended) override {
    const std::uint64_t number = ++received_;
    auto w = std::make_shared<thread_work>(
        std::move(d), 1, loop_, [this, number, then = std::move(on_ended)](const std::shared_ptr<work>& ended) {
          unended_.erase(number);
          then(ended);
        });
    unended_.insert(number);
    waiting_.emplace(number, w);
    return w;
  }
  void prioritize(const std::string& queue, job_priority priority) override { priorities_[queue] = priority; }
  [[nodiscard]] std::atomic<bool>& stopping() override { return settings_.stopping; }
  [[nodiscard]] bool abandon() override { return false; }
  void stop() override {}

  /// Runs the works after the first `older`, and returns whether there were any. Unlocks `turn` while handlers run,
  /// because they may call this too.
  bool run_waiting(std::unique_lock<std::mutex>& turn, std::uint64_t older) {
    std::shared_ptr<thread_work> next = take_next(older);
    if (!next) return false;
    if (free_runners_.empty()) free_runners_.push_back(std::make_unique<attempt_runner>(settings_, loop_));
    std::unique_ptr<attempt_runner> runner = std::move(free_runners_.back());
    free_runners_.pop_back();
    for (; next; next = take_next(older)) {
      turn.unlock();
      run_lines(*runner, next, 0);
      runner->rest();  // no thread waits for the turn while it has an interpreter's lock
      turn.lock();
    }
    free_runners_.push_back(std::move(runner));
    return true;
  }
  [[nodiscard]] std::uint64_t received() const noexcept { return received_; }
  /// Whether a work after the first `older` has not ended.
  [[nodiscard]] bool has_unended(std::uint64_t older) const { return unended_.upper_bound(older) != unended_.end(); }

 private:
  [[nodiscard]] job_priority priority_of(const std::shared_ptr<thread_work>& w) const {
    const auto found = priorities_.find(w->what().msg.queue);
    return found == priorities_.end() ? job_priority::normal : found->second;
  }
  /// Of the works after the first `older`, the first one with the highest priority. Null if none waits.
  std::shared_ptr<thread_work> take_next(std::uint64_t older) {
    auto next = waiting_.upper_bound(older);
    if (next == waiting_.end()) return nullptr;
    for (auto each = next; !priorities_.empty() && each != waiting_.end(); ++each) {
      if (priority_of(each->second) < priority_of(next->second)) next = each;
    }
    return std::move(waiting_.extract(next).mapped());
  }

  run_settings& settings_;
  loop& loop_;
  // How many messages the worker takes, because handlers that run others still have their own.
  const std::uint32_t threads_;
  std::vector<std::unique_ptr<attempt_runner>> free_runners_;
  std::map<std::string, job_priority> priorities_;  // by queue; all others are normal
  std::uint64_t received_ = 0;                      // numbers the works, from 1
  std::map<std::uint64_t, std::shared_ptr<thread_work>> waiting_;
  std::set<std::uint64_t> unended_;
};

/// Notes the retries and the dead jobs that a worker stores.
class watched_broker final : public forwarding_transport {
 public:
  watched_broker(std::unique_ptr<transport> broker, settled_jobs& noted)
      : forwarding_transport(std::move(broker)), noted_(noted) {}

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    for (const settlement& one : settlements) {
      for (const message& m : one.publish) {
        const bool is_replacement = !one.final && !one.keeps_content && &m == &one.publish.front();
        if (!is_replacement && m.find_header(kHeaderUnknownSince) == nullptr) noted_.again.push_back(m);
      }
      noted_.dead.insert(noted_.dead.end(), one.dead.begin(), one.dead.end());
    }
    forwarding_transport::settle(std::move(settlements), std::move(then));
  }

 private:
  settled_jobs& noted_;
};

/// Knows each cancellation as soon as it is stored. The worker's loop stands still while a handler runs, so this has a
/// connection and a loop of its own. Thread-safe.
class current_cancellations {
 public:
  explicit current_cancellations(const std::string& url) : broker_(open_memory(url, events_, {})) {
    broker_->control().watch_cancelled(
        [this](cancelled_job job) { cancelled_.add(std::move(job.id), job.time, job.terminate); },
        [](const maybe_failure&) {});
  }
  [[nodiscard]] unix_ms time_of(std::string_view job_id) {
    const std::lock_guard<std::mutex> lock(mutex_);
    events_.run_until_idle();
    return cancelled_.time_of(job_id);
  }

 private:
  std::mutex mutex_;
  cancelled_jobs cancelled_;
  manual_loop events_;
  const std::unique_ptr<transport> broker_;
};

/// Stops the process's wall clock while it exists.
class stopped_clock {
 public:
  explicit stopped_clock(unix_ms now) {
    unix_ms running = 0;
    if (!stopped_wall_clock().compare_exchange_strong(running, now)) {
      throw std::invalid_argument("cannot start a worker for tests: another one of this process has stopped the clock");
    }
  }
  stopped_clock(const stopped_clock&) = delete;
  stopped_clock& operator=(const stopped_clock&) = delete;
  ~stopped_clock() { stopped_wall_clock().store(0); }
  void set(unix_ms now) noexcept { stopped_wall_clock().store(now); }
};

}  // namespace

struct inline_worker::state {
  state(const inline_worker_options& options, const registry& tasks, log_sink& log)
      : in_use(options.url),
        clock(options.now.value_or(wall_clock_now())),
        jobs(*this, options.url),
        events(options.now.value_or(wall_clock_now())) {
    running.tasks = &tasks;
    running.default_task = options.default_task;
    running.worker = default_worker_name();
    running.log = &log;
  }

  /// Runs everything that can run now. `held` has the turn.
  void settle_down(std::unique_lock<std::mutex>& held, std::uint64_t older) {
    // Another part of the program may have paused a queue, or sent the first job of a priority. Handlers may do so too,
    // so this is checked once more at the end.
    for (bool looked = false;;) {
      if (!std::exchange(looked, true)) paused->look([](const maybe_failure&) {});
      const std::uint64_t seen = events.posts();
      events.inner().run_until_idle();
      if (runs->run_waiting(held, older)) {
        looked = false;
        continue;
      }
      if (!events.inner().idle()) continue;
      if (!runs->has_unended(older)) {
        if (decisions->batches().flush()) continue;  // no further job can come, so none waits for others
        return;
      }
      held.unlock();
      events.wait_for_post(seen);
      held.lock();
    }
  }

  void pass_to(loop::clock::time_point time) {
    events.inner().pass_to(time);
    clock.set(events.wall());
  }

  /// What handlers ask and report. It takes effect immediately, because they run on the loop's thread or while it
  /// waits.
  class jobs_of_test final : public job_control {
   public:
    jobs_of_test(state& of, const std::string& url) : of_(of), cancelled_(url) {}
    [[nodiscard]] unix_ms cancelled_at(std::string_view job_id) const override { return cancelled_.time_of(job_id); }
    void progress(std::string_view job_id, std::string_view reply, std::string_view body) override {
      of_.broker->control().publish_report(
          {kReportProgress, std::string(job_id), std::string(body), std::string(reply), 0, kProgressKept},
          [](const maybe_failure&) {});
    }
    void has_steps(std::string_view message_id, std::string_view job_id, std::string_view gate) override {
      of_.events.post([this, id = std::string(message_id), steps = job_steps{std::string(job_id), std::string(gate)}] {
        of_.decisions->note_steps(id, steps);
      });
    }

   private:
    state& of_;
    mutable current_cancellations cancelled_;
  };

  const broker_in_use in_use;
  std::mutex turn;  // held by the thread that runs the loop or uses the pool, but not while a handler runs
  settled_jobs settled;
  stopped_clock clock;
  jobs_of_test jobs;
  run_settings running;
  waiting_loop events;
  std::unique_ptr<transport> broker;
  std::unique_ptr<inline_pool> runs;
  std::unique_ptr<tracker> decisions;
  std::unique_ptr<pauses> paused;
};

inline_worker::inline_worker(inline_worker_options options, const registry& tasks, log_sink& log)
    : state_(std::make_unique<state>(options, tasks, log)) {
  worker_options checked;
  checked.queues = options.queues;
  checked.default_task = options.default_task;
  check_worker_options(checked, tasks);
  state& s = *state_;
  s.broker = open_memory(options.url, s.events, options.lim);
  if (options.nests) s.broker = std::make_unique<watched_broker>(std::move(s.broker), s.settled);
  s.running.control = &s.jobs;
  s.running.has_other_versions = false;
  s.running.applies_limits = !options.nests;
  s.runs = std::make_unique<inline_pool>(s.running, s.events, options.nests);
  tracker_settings settings;
  checked.queues = options.queues.empty() ? queues_of(tasks) : std::move(options.queues);
  settings.worker = s.running.worker;
  settings.settling.control = &s.jobs;
  settings.settling.default_task = options.default_task;
  settings.settling.tasks = &tasks;
  if (!options.nests) settings.tasks = &tasks;  // a send that runs its job cannot wait for a permit
  settings.longer_rest = {};
  settings.settling.ended_queue = own_notice_queue(options.ended_queues);
  settings.first = options.ended_queues;
  checked.first_queues = std::move(options.ended_queues);
  if (options.nests) settings.most = {kAllMessages, kAllBytes};
  for (const std::string& queue : options.ordered_by_tasks) {
    if (std::count(checked.queues.begin(), checked.queues.end(), queue) > 0) checked.ordered.push_back(queue);
  }
  settings.queues = subscribed_queues(checked);
  s.decisions = std::make_unique<tracker>(*s.broker, s.events, *s.runs, std::move(settings),
                                          seeded_random(options.seed), log, s.running.stopping);
  s.paused = std::make_unique<pauses>(*s.broker, s.events,
                                      [&s](const std::set<std::string>& queues) { s.decisions->set_paused(queues); });
  s.paused->on_priorities([&s](std::set<std::string> queues) { s.decisions->find_priorities(std::move(queues)); });
  s.broker->control().watch_cancelled([&s](const cancelled_job& job) { s.decisions->hear_of_cancellation(job); },
                                      [](const maybe_failure&) {});
  std::optional<maybe_failure> ready;
  s.events.post([&s, &ready] {
    s.paused->look([&s, &ready](const maybe_failure&) {
      s.decisions->start([&ready](maybe_failure why) { ready = std::move(why); });
    });
  });
  s.events.inner().run_until_idle();
  if (!ready) throw std::logic_error("cannot start a worker for tests: the memory broker did not answer");
  if (*ready) throw_error((*ready)->code, (*ready)->text);
}

inline_worker::~inline_worker() {
  state& s = *state_;
  if (!s.decisions) return;
  try {
    s.paused->stop();
    s.events.post([&s] { s.decisions->stop([] {}); });
    s.events.inner().run_until_idle();
    s.broker->close(s.events.now());
    s.events.inner().run_until_idle();
  } catch (const std::exception& never_idle) {
    // The rest of the work ends with the broker.
    (void)never_idle;
  }
}

void inline_worker::run_until_idle(std::uint64_t older) {
  std::unique_lock<std::mutex> held(state_->turn);
  state_->settle_down(held, older);
}

void inline_worker::advance(std::chrono::milliseconds time, std::uint64_t older) {
  state& s = *state_;
  std::unique_lock<std::mutex> held(s.turn);
  s.settle_down(held, older);
  const loop::clock::time_point end = s.events.now() + time;
  for (;;) {
    const std::optional<loop::clock::time_point> next = s.events.inner().next_timer();
    if (!next || *next > end) break;
    s.pass_to(*next);
    s.settle_down(held, older);
  }
  s.pass_to(end);
  s.settle_down(held, older);
}

std::uint64_t inline_worker::received() const {
  const std::lock_guard<std::mutex> held(state_->turn);
  return state_->runs->received();
}

settled_jobs inline_worker::take_settled() {
  const std::lock_guard<std::mutex> held(state_->turn);
  return std::exchange(state_->settled, {});
}

tally inline_worker::counts() const {
  const std::lock_guard<std::mutex> held(state_->turn);
  return state_->decisions->counts();
}

unix_ms inline_worker::wall() const { return state_->events.wall(); }

}  // namespace leveret::core
