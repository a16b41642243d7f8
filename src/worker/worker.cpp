#include "worker/worker.hpp"

#include <algorithm>
#include <atomic>
#include <condition_variable>
#include <future>
#include <mutex>
#include <set>
#include <utility>
#include <vector>

#include "base/system.hpp"
#include "base/thread_loop.hpp"
#include "base/wall_clock.hpp"
#include "handlers/cancelled_jobs.hpp"
#include "message/ids.hpp"
#include "pools/threads.hpp"
#include "settling/ended_jobs.hpp"
#include "transports/default_url.hpp"
#include "transports/with_store/results_store.hpp"
#include "worker/intake/cancellation_watch.hpp"
#include "worker/intake/former_queues.hpp"
#include "worker/intake/pauses.hpp"
#include "worker/limits/dropped_limits.hpp"
#include "worker/recovery/store_watch.hpp"
#include "worker/reporting/measures.hpp"
#include "worker/reporting/progress_box.hpp"
#include "worker/reporting/reporter.hpp"
#include "worker/tracker.hpp"

namespace leveret::core {
namespace {

/// The progress of each job is sent at most this often.
constexpr std::chrono::milliseconds kProgressEvery{100};
constexpr std::chrono::hours kProgressTtl{24};
constexpr std::chrono::milliseconds kLookForPauses{500};
constexpr std::chrono::milliseconds kLookForStop{100};
constexpr std::chrono::milliseconds kLookForDelivery{20};
constexpr std::chrono::milliseconds kLookForLockout{500};

/// The state of the worker that started last, until it stops.
std::mutex newest_mutex;
void* newest = nullptr;

}  // namespace

struct worker::state {
  class jobs_of_worker final : public job_control {
   public:
    explicit jobs_of_worker(state& of) : of_(of) {}
    [[nodiscard]] unix_ms cancelled_at(std::string_view job_id) const override { return cancelled.time_of(job_id); }
    [[nodiscard]] unix_ms cancellations_known_at() const override { return known_at.load(std::memory_order_acquire); }
    [[nodiscard]] unix_ms grace_end() const override { return stops_at.load(std::memory_order_acquire); }
    void progress(std::string_view job_id, std::string_view reply, std::string_view body) override {
      if (!box.put(job_id, reply, body)) return;
      of_.events.post([this] { of_.events.after(kProgressEvery, [this] { of_.tell_progress(); }); });
    }
    void has_steps(std::string_view message_id, std::string_view job_id, std::string_view gate) override {
      of_.events.post([this, id = std::string(message_id), steps = job_steps{std::string(job_id), std::string(gate)}] {
        of_.decisions->note_steps(id, steps);
      });
    }

    cancelled_jobs cancelled;
    std::atomic<unix_ms> known_at{0};
    std::atomic<unix_ms> stops_at{0};
    progress_box box;

   private:
    state& of_;
  };

  worker_options options;
  const broker_in_use in_use{options.url};
  const registry& tasks;
  log_sink& log;
  jobs_of_worker jobs{*this};  // before the members that use it
  run_settings running;
  std::string report_name;
  std::vector<std::string> servers;  // the broker and its store, without passwords
  // Two workers may have the same name.
  const std::string report_id = make_message_id(wall_clock_now(), system_random());
  measures measured{tasks};
  unix_ms started = 0;
  bool has_given_queues = false;
  bool is_measurable = false;  // guarded by `newest_mutex`
  unix_ms last_report = 0;     // used on the loop

  // Destroyed in reverse order: the pool's threads end before the transport to which they post, and the loop ends last.
  thread_loop events;
  std::unique_ptr<transport> broker;
  std::unique_ptr<process_pool> processes;  // until `start`
  std::unique_ptr<pool> handlers;
  std::unique_ptr<tracker> decisions;
  std::unique_ptr<pauses> paused;
  std::unique_ptr<former_queues> former;
  std::unique_ptr<dropped_limits> dropped;
  std::unique_ptr<cancellation_watch> cancellations;
  std::unique_ptr<store_watch> store;
  std::unique_ptr<reporter> reports;

  mutable std::mutex mutex;  // guards everything below; never locked during calls
  std::condition_variable changed;
  bool finished = false;
  bool drained = false;
  bool hurried = false;
  bool is_locked_out = false;
  bool stopped = false;
  worker_summary last;

  state(worker_options o, const registry& t, log_sink& l) : options(std::move(o)), tasks(t), log(l) {}

  void take_cancelled(const cancelled_job& job) {
    if (job.number != 0) cancellations->hear_of(job.number);
    if (!jobs.cancelled.add(job.id, job.time, job.terminate)) return;
    if (job.terminate) handlers->cancel(terminated_id(job.id), jobs.cancelled.time_of(terminated_id(job.id)));
    handlers->cancel(job.id, jobs.cancelled.time_of(job.id));
    decisions->hear_of_cancellation(job);
    if (job.terminate && !handlers->kill_job(job.id)) tell_not_terminated(job.id);
  }

  void tell_not_terminated(const std::string& id) {
    const std::vector<running_job> now = decisions->running(kReportedJobs);
    if (std::none_of(now.begin(), now.end(), [&](const running_job& job) { return job.id == id; })) return;
    log.log(LEVERET_WARNING, "job_not_terminated", id,
            "a thread can't be ended from outside: its handler was asked; use --pool processes, or --processes in a "
            "program");
  }

  /// Answers if this worker runs the job. An id that an application has chosen may lack its line.
  void tell_stack(const std::string& request, const std::string& id) {
    for (const running_job& job : decisions->running(SIZE_MAX)) {
      if (job.id != id && job.id != id + "/1") continue;
      handlers->find_stack(job.id, [this, request, id](const std::optional<std::string>& stack) {
        broker->facts().set_facts({{std::string(kStackAnswerFact) + request, stack_answer(report_name, stack)}},
                                  [this, id](const maybe_failure& why) {
                                    if (why) log.log(LEVERET_WARNING, "stack_lost", id, why->text);
                                  });
      });
      return;
    }
  }

  /// PostgreSQL leaves connections open when a password changes. Then only those that handlers open later are refused.
  [[nodiscard]] health how_it_is() const {
    health own = broker->how_it_is();
    if (own.state != health_state::connected || !handlers) return own;
    for (const std::string& server : servers) {
      if (!handlers->is_refused_by(server_key(server))) continue;
      return {health_state::connecting, server + " refuses the password when jobs connect to it", false, true};
    }
    return own;
  }

  [[nodiscard]] worker_facts facts() {
    worker_facts f;
    f.name = report_name;
    f.queues = options.queues;
    for (const std::string& queue : options.ordered) f.queues.push_back(all_ordered(queue));
    f.former_queues.assign(former->read().begin(), former->read().end());
    f.pulled_queues = decisions->pulled_queues();
    f.tasks = tasks.names();
    f.threads = handlers->handler_threads();
    f.started = started;
    f.stopping = handlers->stopping().load();
    f.counts = decisions->counts();
    f.running = measured.with_starts(decisions->running(kReportedJobs), events.wall());
    f.held = decisions->held();
    f.storing = decisions->storing();
    f.all_storing = f.storing.size();
    f.storing.resize(std::min<std::size_t>(f.all_storing, kReportedJobs));
    f.marks_begins = broker->behaviour().has_checkpoints && !broker->behaviour().is_database;
    f.has_store = store->has_store();
    f.cancellation = cancellations->last_applied();
    f.has_free_thread = handlers->has_free_thread();
    // An erasure names no job, so all earlier errors go, once dashboards have had the time to count them.
    measured.forget_errors_until(std::min(paused->erased_at(), events.wall() - 2 * options.report_every.count()));
    f.measures = measured.json(handlers->times(), std::exchange(last_report, events.wall()));
    return f;
  }

  [[nodiscard]] reporter::summary look_for_changes() {
    store->check();
    return {decisions->held(), store->has_store(), cancellations->last_applied()};
  }

  void begin_reports() {
    if (started != 0) return;
    started = events.wall();
    if (options.report_every.count() > 0) reports->start(options.report_every);
  }

  /// Jobs of the first queues run while later ones are declared, and the worker may stop before the last one.
  void report_from_first_delivery() {
    if (started != 0 || handlers->stopping().load()) return;
    if (decisions->first_delivery() != loop::clock::time_point()) return begin_reports();
    events.after(kLookForDelivery, [this] { report_from_first_delivery(); });
  }

  /// Ends the grace period if no job runs, and only a new password could store their ends. It looks twice, which gives
  /// the broker time to take jobs back if only its store refuses.
  void look_for_lockout(bool was_so = false) {
    events.after(kLookForLockout, [this, was_so] {
      const health is = broker->how_it_is();
      if (is.state == health_state::closed) return;
      const bool is_so = is.is_password_refused && decisions->running(1).empty();
      if (!is_so || !was_so) return look_for_lockout(is_so);
      const std::lock_guard<std::mutex> lock(mutex);
      is_locked_out = true;
      changed.notify_all();
    });
  }

  /// Runs on the loop.
  void tell_progress() {
    for (auto& [id, note] : jobs.box.take()) {
      broker->control().publish_report(
          {kReportProgress, id, std::move(note.body), std::move(note.reply), 0, kProgressTtl},
          [this, id = id](const maybe_failure& why) {
            if (why) log.log(LEVERET_DEBUG, "progress_lost", id, why->text);
          });
    }
  }

  /// Needs `newest_mutex`.
  [[nodiscard]] std::optional<std::string> read_measures() {
    if (!is_measurable) return std::nullopt;
    const auto answer = std::make_shared<std::promise<std::string>>();
    std::future<std::string> told = answer->get_future();
    events.post([this, answer] { answer->set_value(measured.json(*handlers, decisions->running(SIZE_MAX).size())); });
    if (told.wait_for(std::chrono::seconds(1)) != std::future_status::ready) return std::nullopt;
    return told.get();
  }

  [[nodiscard]] worker_summary read_summary() {
    // The loop owns the counts, so it must be asked.
    if (!decisions) return {};
    if (events.on_loop()) return summarize();
    std::promise<worker_summary> answer;
    events.post([this, &answer] { answer.set_value(summarize()); });
    return answer.get_future().get();
  }

  [[nodiscard]] worker_summary summarize() const {
    worker_summary s;
    s.counts = decisions->counts();
    const auto took = decisions->last_settled() - decisions->first_delivery();
    s.seconds = std::max(0.0, std::chrono::duration<double>(took).count());
    return s;
  }
};

worker::worker(worker_options options, const registry& tasks, log_sink& log, std::unique_ptr<process_pool> processes) {
  check_worker_options(options, tasks);
  const bool has_given_queues = !options.queues.empty();
  if (!has_given_queues) options.queues = queues_of(tasks);
  std::sort(options.queues.begin(), options.queues.end());
  options.queues.erase(std::unique(options.queues.begin(), options.queues.end()), options.queues.end());
  for (const std::string& queue : options.ordered_by_tasks) {
    if (std::binary_search(options.queues.begin(), options.queues.end(), queue)) options.ordered.push_back(queue);
  }
  std::sort(options.ordered.begin(), options.ordered.end());
  options.ordered.erase(std::unique(options.ordered.begin(), options.ordered.end()), options.ordered.end());
  if (options.threads == 0) options.threads = os::usable_cores();
  if (options.name.empty()) options.name = default_worker_name();
  state_ = std::make_shared<state>(std::move(options), tasks, log);
  state_->has_given_queues = has_given_queues;
  run_settings& run = state_->running;
  run.tasks = &tasks;
  run.default_task = state_->options.default_task;
  run.retries = state_->options.retries;
  run.worker = state_->options.name;
  run.log = &log;
  run.on_hard_limit = state_->options.on_hard_limit;
  run.control = &state_->jobs;
  // Distinguishes several workers of one process.
  static std::atomic<std::uint64_t> workers{0};
  const std::uint64_t number = ++workers;
  state_->report_name = state_->options.name + (number > 1 ? "#" + std::to_string(number) : "");
  state_->processes = std::move(processes);
}

worker::~worker() { stop(std::chrono::milliseconds(0)); }

void worker::start() {
  state& s = *state_;
  s.options.lim.warn = [&s](const char* event, const std::string& text) {
    s.log.log(LEVERET_WARNING, event, {}, text);
  };
  if (s.options.lim.client_name.empty()) s.options.lim.client_name = s.report_name;
  s.broker = open_transport(s.options.url, s.events, s.options.lim);
  s.servers = {s.broker->where_broker()};
  if (const std::string store = split_results(s.options.url).results; !store.empty()) {
    s.servers.push_back(display_results_url(store));
  }
  if (s.processes) {
    s.processes->attach(s.events, s.tasks, s.log, s.jobs);
    s.handlers = std::move(s.processes);
  } else {
    s.handlers = std::make_unique<thread_pool>(s.options.threads, s.running, s.events);
  }
  tracker_settings settings;
  settings.queues = subscribed_queues(s.options);
  settings.first = s.options.first_queues;
  settings.tasks = &s.tasks;
  settings.worker = s.options.name;
  settings.start_once = s.options.start_once;
  // With fewer messages than threads, some threads would have no job.
  settings.most = {s.options.lim.prefetch_messages, s.options.lim.prefetch_bytes};
  if (settings.most.messages == transport_limits{}.prefetch_messages) {
    settings.most.messages = std::max(settings.most.messages, s.options.threads);
  }
  if (s.options.max_memory > 0) {
    settings.most.bytes = std::max<std::uint64_t>(s.options.max_memory / kMemoryPerByte / settings.queues.size(),
                                                  1);  // only one message is necessary
  }
  settings.settling.tasks = &s.tasks;
  settings.settling.retries = s.options.retries;
  settings.settling.ended_queue = own_notice_queue(s.options.first_queues);
  settings.settling.default_task = s.options.default_task;
  settings.settling.measured = &s.measured;
  settings.settling.control = &s.jobs;
  for (const std::string& queue : settings.queues) s.measured.add_queue(queue);
  if (s.tasks.tasks().size() + settings.queues.size() > times_table::kRows) {
    s.log.log(
        LEVERET_WARNING, "not_all_timed", {},
        "each thread times at most " + std::to_string(times_table::kRows) +
            " tasks and queues, and only counts the jobs of further ones; divide the queues among several workers");
  }
  settings.max_crashes = s.options.max_crashes;
  settings.burst = s.options.burst;
  settings.last_erase = [&s] { return s.paused->last_erase(); };
  s.decisions = std::make_unique<tracker>(*s.broker, s.events, *s.handlers, std::move(settings),
                                          s.options.lim.seed != 0 ? seeded_random(s.options.lim.seed) : system_random(),
                                          s.log, s.handlers->stopping());

  s.paused = std::make_unique<pauses>(*s.broker, s.events,
                                      [&s](const std::set<std::string>& queues) { s.decisions->set_paused(queues); });
  s.paused->on_priorities([&s](std::set<std::string> queues) { s.decisions->find_priorities(std::move(queues)); });
  s.store = std::make_unique<store_watch>(*s.broker, s.events, s.report_id, [&s](const std::set<std::string>& queues) {
    s.decisions->set_yielded(queues);
  });
  s.reports =
      std::make_unique<reporter>(*s.broker, s.events, s.log, s.report_id,
                                 reporter::source{[&s] { return s.facts(); }, [&s] { return s.look_for_changes(); }});
  s.former = std::make_unique<former_queues>(*s.broker, s.events, s.log, *s.paused, *s.decisions);
  s.former->declare(s.options, s.tasks, s.has_given_queues);
  s.dropped = std::make_unique<dropped_limits>(*s.broker, s.events, s.log, *s.paused, s.options.queues, s.tasks,
                                               s.options.default_task);
  s.paused->on_stack_request([&s](const std::string& request, const std::string& id) { s.tell_stack(request, id); });
  s.paused->on_hold([&s](const std::string& gate, unix_ms until) { s.decisions->hear_of_hold({gate, until}); });
  s.cancellations = std::make_unique<cancellation_watch>(
      s.events, s.log, coarse_wall_now,
      [&s](transport::done then) {
        s.broker->control().watch_cancelled([&s](const cancelled_job& job) { s.take_cancelled(job); }, std::move(then));
      },
      [&s](unix_ms time) {
        s.jobs.known_at.store(time, std::memory_order_release);
        s.handlers->set_cancellations_known_at(time);
      });

  const auto ready = std::make_shared<std::promise<maybe_failure>>();
  std::future<maybe_failure> consumes = ready->get_future();
  s.events.post([&s, ready] {
    s.decisions->when_empty([&s] {
      {
        const std::lock_guard<std::mutex> lock(s.mutex);
        s.finished = true;
        s.changed.notify_all();
      }
      if (s.options.on_finished) s.options.on_finished();
    });
    s.decisions->before_empty([&s](const std::function<void()>& then) {
      s.paused->look([&s, then](const maybe_failure&) { s.former->look([&s, then] { s.dropped->look(then); }); });
    });
    // Cancelled jobs and paused queues must be known before the first delivery.
    const auto begin = [&s, ready, open = std::make_shared<int>(2), unknown = std::make_shared<maybe_failure>()](
                           const char* event, const maybe_failure& why) {
      if (why) {
        s.log.log(LEVERET_WARNING, event, {}, why->text + "; this worker starts no job until it can read that");
        s.paused->hold();
        *unknown = why;
      }
      if (--*open > 0) return;
      s.report_from_first_delivery();
      // A burst would end as if its queues were empty.
      s.decisions->start([&s, ready, unknown](const maybe_failure& failed) {
        ready->set_value(failed || !s.options.burst ? failed : *unknown);
      });
    };
    s.paused->look([&s, begin](const maybe_failure& why) {
      s.paused->follow(kLookForPauses);
      begin("pauses_unknown", why);
    });
    s.cancellations->start([begin](const maybe_failure& why) { begin("cancelled_jobs_unknown", why); });
  });
  // Declaring hundreds of queues can take minutes.
  while (s.options.stopped && consumes.wait_for(kLookForStop) != std::future_status::ready) {
    if (s.options.stopped()) return;
  }
  if (maybe_failure why = consumes.get()) {
    stop(std::chrono::milliseconds(0));
    throw_error(why->code, why->text);
  }
  s.events.post([&s] {
    s.begin_reports();
    s.former->follow();
    s.dropped->follow();
  });
  const std::lock_guard<std::mutex> lock(newest_mutex);
  newest = state_.get();
  s.is_measurable = true;
}

std::optional<std::string> worker::read_measures() const {
  const std::lock_guard<std::mutex> lock(newest_mutex);
  return state_->read_measures();
}

std::optional<std::string> worker::newest_measures() {
  const std::lock_guard<std::mutex> lock(newest_mutex);
  return newest == nullptr ? std::nullopt : static_cast<state*>(newest)->read_measures();
}

std::string worker::newest_url() {
  const std::lock_guard<std::mutex> lock(newest_mutex);
  return newest == nullptr ? std::string() : static_cast<state*>(newest)->options.url;
}

bool worker::finished() const {
  const std::lock_guard<std::mutex> lock(state_->mutex);
  return state_->finished;
}

bool worker::wait_finished(std::chrono::steady_clock::time_point deadline) {
  std::unique_lock<std::mutex> lock(state_->mutex);
  return state_->changed.wait_until(lock, deadline, [this] { return state_->finished; });
}

void worker::hurry() {
  const std::lock_guard<std::mutex> lock(state_->mutex);
  state_->hurried = true;
  state_->changed.notify_all();
}

worker_summary worker::stop(std::chrono::milliseconds grace) {
  state& s = *state_;
  {
    const std::lock_guard<std::mutex> lock(s.mutex);
    if (s.stopped) return s.last;
    s.stopped = true;
  }
  if (!s.decisions) return {};

  s.events.post([&s, end = coarse_wall_now() + grace.count()] {
    s.jobs.stops_at.store(end, std::memory_order_release);
    s.handlers->set_grace_end(end);
    s.report_from_first_delivery();
    s.look_for_lockout();
    s.paused->stop();
    s.former->stop();
    s.dropped->stop();
    s.decisions->stop([&s] {
      const std::lock_guard<std::mutex> lock(s.mutex);
      s.drained = true;
      s.changed.notify_all();
    });
  });
  bool exceeded = false;
  bool is_locked_out = false;
  {
    std::unique_lock<std::mutex> lock(s.mutex);
    s.changed.wait_for(lock, grace, [&s] { return s.drained || s.hurried || s.is_locked_out; });
    is_locked_out = s.is_locked_out;
    exceeded = !s.drained && !is_locked_out;
  }
  if (exceeded) {
    // First, so that no other worker starts a job that still frees its locks here.
    s.handlers->cut_off([&s] {
      const std::lock_guard<std::mutex> lock(s.mutex);
      return s.hurried;
    });
    // Running jobs return to the queue without counting as an attempt. This may take a moment, but not forever.
    s.events.post([&s] { s.decisions->abandon(); });
    std::unique_lock<std::mutex> lock(s.mutex);
    s.changed.wait_for(lock, std::chrono::seconds(2), [&s] { return s.drained; });
  }
  worker_summary summary = s.read_summary();
  if (s.started != 0 && s.options.report_every.count() > 0) {
    std::promise<void> told;
    s.events.post([&s, &told] {
      s.tell_progress();
      s.reports->end();
      told.set_value();
    });
    told.get_future().wait();
  }
  {
    const std::lock_guard<std::mutex> lock(newest_mutex);
    if (newest == state_.get()) newest = nullptr;
    s.is_measurable = false;
  }
  summary.grace_exceeded = exceeded;
  s.broker->close(std::chrono::steady_clock::now() + std::chrono::seconds(exceeded ? 1 : 5));
  if (is_locked_out) {  // the close has tried one more login
    summary = s.read_summary();
    const std::lock_guard<std::mutex> lock(s.mutex);
    summary.grace_exceeded = summary.was_locked_out = !s.drained;
  }
  if (exceeded && !s.handlers->abandon()) {
    // Handlers still run on the pool's threads and use all of this, so it exists until the program ends.
    static std::mutex left_mutex;
    static auto* const left_behind = new std::vector<std::shared_ptr<state>>;  // reachable, and never destroyed
    const std::lock_guard<std::mutex> lock(left_mutex);
    left_behind->push_back(state_);
  } else {
    s.handlers->stop();
    s.events.stop();
  }
  const std::lock_guard<std::mutex> lock(s.mutex);
  s.last = summary;
  return summary;
}

worker::liveness worker::look(std::chrono::milliseconds patience) const {
  state& s = *state_;
  if (!s.decisions) return {false, false, "it has not started"};
  // The answer may come after this function has given up.
  auto answer = std::make_shared<std::promise<liveness>>();
  std::future<liveness> consuming = answer->get_future();
  s.events.post([&s, answer] {
    const bool is_locked_out = s.how_it_is().is_password_refused && s.decisions->running(1).empty();
    answer->set_value({true, s.decisions->consuming(), {}, is_locked_out});
  });
  if (consuming.wait_for(patience) != std::future_status::ready) {
    return {false, false, "its loop has not turned for " + std::to_string(patience.count()) + " ms"};
  }
  liveness l = consuming.get();
  const health broker = s.how_it_is();
  if (!l.ready) l.detail = "it does not consume from all of its queues";
  if (broker.state != health_state::connected) {
    l.ready = false;
    l.detail = broker.detail.empty() ? "it is not connected to its broker" : broker.detail;
  }
  return l;
}

bool worker::has_fact(const std::string& prefix) const {
  state& s = *state_;
  if (!s.paused) return false;
  // The loop may have stopped, and never answer.
  const auto answer = std::make_shared<std::promise<bool>>();
  std::future<bool> found = answer->get_future();
  s.events.post([&s, answer, prefix] { answer->set_value(s.paused->has_fact(prefix)); });
  return found.wait_for(std::chrono::seconds(1)) == std::future_status::ready && found.get();
}

worker_summary worker::summary() const {
  {
    const std::lock_guard<std::mutex> lock(state_->mutex);
    if (state_->stopped) return state_->last;
  }
  return state_->read_summary();
}

std::string worker::where() const {
  return state_->broker ? state_->broker->where() : display_url(state_->options.url);
}

const worker_options& worker::options() const { return state_->options; }

health worker::how_it_is() const {
  return state_->broker ? state_->how_it_is() : health{health_state::closed, "not started"};
}

}  // namespace leveret::core
