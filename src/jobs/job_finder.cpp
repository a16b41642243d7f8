#include "jobs/job_finder.hpp"

#include <algorithm>
#include <charconv>
#include <map>
#include <optional>
#include <set>
#include <utility>

#include "base/text.hpp"
#include "codec/id_since.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "jobs/job_history.hpp"
#include "jobs/live_workers.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// How many of a job's last moves are tried before a search. A move names a range of lines, so it may not be its own.
constexpr std::size_t kLikelyMoves = 4;

/// A job during its look-up.
struct sought_job {
  job_view view;
  std::shared_ptr<const browsed_message> message;
  std::string_view line;  ///< in `message`
  std::string dead_record;
  unix_ms cancelled = 0;
  std::int64_t cancellation = 0;  ///< its `cancelled_job::number`
  bool is_terminated = false;

  /// Whether the message has this job, and not an earlier one with its id.
  [[nodiscard]] bool is_placed() const { return message && id_since(line) >= time_of(view.sent_in); }
  [[nodiscard]] bool is_open() const { return !is_finished(view.state) && !is_placed(); }
  [[nodiscard]] bool is_held() const { return view.message && view.message->state == message_state::running; }
  [[nodiscard]] bool is_cancelled() const { return cancelled != 0 && cancelled >= id_since(view.line); }
  /// Whether a worker has got the job's message before its cancellation, and so may have started it.
  [[nodiscard]] bool may_have_started() const {
    return is_held() && (view.message->taken_after == 0 || view.message->taken_after < cancellation);
  }
  /// Whether the worker knew of the job's cancellation at its last report. Times cannot tell: see `is_exact` in
  /// control.hpp.
  [[nodiscard]] bool is_cancelled_in(const live_worker& worker) const {
    return is_cancelled() && cancellation != 0 && worker.last_cancellation >= cancellation;
  }
};

job_state state_in(message_state place) {
  if (place == message_state::ready) return job_state::queued;
  if (place == message_state::delayed) return job_state::scheduled;
  return place == message_state::parked ? job_state::parked : job_state::running;
}

/// Whether the next worker may make the message's jobs dead, also those that were cancelled before their worker died.
bool may_end_as_crashed(const message& m) {
  return (starts_once(m) && m.find_header(kHeaderBegun) != nullptr) || is_suspects_queue(m.queue);
}

bool holds(const live_worker& worker, const browsed_message& held) {
  // Process ids repeat across machines, so a broker for several machines tells the name too.
  return (held.holder == 0 || held.holder == worker.pid) &&
         (held.holder_name.empty() || held.holder_name == worker.name);
}

class look_up {
 public:
  look_up(client& broker, const std::vector<job_id>& ids, const job_search& how)
      : broker_(broker), can_(broker.get_abilities()), how_(how) {
    for (auto& [id, view] : read_stored(ids)) jobs_[id].view = std::move(view);
    find_messages(false);
    const auto has_died = [](const auto& each) { return each.second.is_open() && !each.second.dead_record.empty(); };
    if (can_.is_database || (can_.keeps_gates && how_.lines && !how_.quick)) {
      search();
    } else if (std::any_of(jobs_.begin(), jobs_.end(), has_died)) {
      read_open_again();  // its times were stored after step 1
    }
    ignore_caught();
    for (auto& [id, job] : jobs_) decide(id, job);
    if (!can_.is_database && how_.starts) {
      doubt_purged();
      add_reported();
    }
    if (can_.keeps_gates) add_starts();
  }

  [[nodiscard]] const job_view& view(const job_id& id) const { return jobs_.at(id.text()).view; }

 private:
  client& broker() {
    if (has_called_ && how_.between_calls) how_.between_calls();
    has_called_ = true;
    return broker_;
  }

  std::map<std::string, job_view> read_stored(const std::vector<job_id>& ids, bool with_records = true) {
    std::map<std::string, std::vector<std::uint32_t>> lines;
    for (const job_id& id : ids) lines[id.message].push_back(id.line);
    std::vector<std::string> asked;
    for (const auto& [message, numbers] : lines) {
      asked.push_back(message);
      if (with_records) asked.push_back(record_id(message));
    }
    std::map<std::string, stored_chunks> stored;
    if (can_.keeps_results && how_.results && !asked.empty()) stored = by_message(broker().fetch_results(asked));
    std::map<std::string, job_view> views;
    for (const auto& [message, numbers] : lines) {
      for (auto& [line, history] : read_histories(message, stored[message], numbers)) {
        views[job_id{message, line}.text()] = std::move(history.view);
      }
    }
    return views;
  }

  [[nodiscard]] bool needs_message(const sought_job& job) const {
    const job_view& view = job.view;
    const bool lacks_line = view.state == job_state::dead || (view.state == job_state::cancelled && view.line.empty());
    return job.is_open() || (how_.lines && lacks_line);
  }

  void find_messages(bool seek) {
    message_search query;
    query.seek = seek;
    query.counts = how_.counts;
    std::set<std::string> likely(how_.messages.begin(), how_.messages.end());
    for (const auto& [id, job] : jobs_) {
      if (seek ? !job.is_open() : !needs_message(job)) continue;
      const std::vector<std::string>& moves = job.view.moves;
      query.jobs.push_back(id);
      likely.insert({job.view.id.message, job.view.sent_in});
      likely.insert(moves.end() - static_cast<std::ptrdiff_t>(std::min(moves.size(), kLikelyMoves)), moves.end());
    }
    if (query.jobs.empty() || !can_.keeps_gates) return;
    likely.erase(std::string());
    query.message_ids.assign(likely.begin(), likely.end());
    query.jobs.insert(query.jobs.end(), how_.spellings.begin(), how_.spellings.end());
    found_messages found = broker().find_message(query);
    cut_short_ = found.more;
    for (browsed_message& each : found.messages) add_message(std::move(each));
    for (browse_entry& dead : found.dead) {
      if (sought_job* job = sought(dead.id)) job->dead_record = std::move(dead.record);
    }
    for (const cancelled_job& cancelled : found.cancelled) {
      if (sought_job* job = sought(cancelled.id)) {
        job->cancelled = cancelled.time;
        job->cancellation = cancelled.number;
        job->is_terminated = cancelled.terminate;
      }
    }
  }

  void add_message(browsed_message found) {
    const auto message = std::make_shared<const browsed_message>(std::move(found));
    read_job_lines(message->msg.id, message->msg.data.view(), [&](const std::string& id, std::string_view line) {
      sought_job* job = sought(id);
      if (job == nullptr || (job->message && id_since(line) < id_since(job->line))) return;
      job->message = message;
      job->line = line;
    });
  }

  /// Steps 3 and 4.
  void search() {
    if (how_.quick && jobs_.size() == 1) {
      sought_job& job = jobs_.begin()->second;
      if (job.is_open() && job.view.id.is_chosen() && !job.view.traced && job.view.moves.empty()) {
        const std::optional<bool> is_held = broker().is_id_held(job.view.id.message);
        job.view.traced = is_held.value_or(false);
        if (is_held && !*is_held) return read_open_again();
      }
    }
    find_messages(true);
    read_open_again();
  }

  void read_open_again() {
    std::vector<job_id> open;
    for (const auto& [id, job] : jobs_) {
      if (job.is_open()) open.push_back(job.view.id);
    }
    for (auto& [id, now] : read_stored(open)) {
      sought_job& job = jobs_[id];
      if (is_finished(now.state) || now.erased) {
        job.message = nullptr;
        job.view = std::move(now);
      } else if (now.sent_in != job.view.sent_in) {  // it has finished, and was replayed or sent again
        sent_again_.insert(id);
      }
    }
  }

  /// A job that catches its cancellation has not finished.
  void ignore_caught() {
    gate_query query;
    for (const auto& [id, job] : jobs_) {
      if (job.cancelled != 0 && !job.is_terminated && !is_finished(job.view.state)) query.jobs.push_back(id);
    }
    if (query.jobs.empty()) return;
    for (const auto& [id, gates] : last_gates(broker().read_gates(query))) {
      sought_job& job = jobs_.at(id);
      const std::string_view line = job.message ? job.line : job.view.line;
      if (!gates.catches || gates.first_since != first_since(id, line)) continue;
      job.view.undoes = std::exchange(job.cancelled, 0) >= gates.first_since;
    }
  }

  void decide(const std::string& id, sought_job& job) const {
    job_view& view = job.view;
    if (view.state == job_state::dead) view.dead_record = job.dead_record;
    if (is_finished(view.state)) {
      if (view.line.empty() && job.is_placed()) {
        view.line = job.line;
        view.queue = job.message->msg.queue;
      }
    } else if (job.message) {
      take_place(job);
    } else if (sent_again_.count(id) != 0) {
      view.state = job_state::pending;
      view.traced = true;
    } else if (!job.dead_record.empty() && is_latest(job)) {
      view.state = job_state::dead;
      view.traced = true;
      view.dead_record = job.dead_record;
      view.reason = json::text_of(member_of(job.dead_record, "reason"));
      view.error = json::text_of(member_of(job.dead_record, "error"));
      for (json::element_scanner each(member_of(job.dead_record, "attempts")); each.next();) ++view.attempts;
    } else if (can_.is_database) {
      view.cut_short = cut_short_ && !view.erased;
      view.state = view.cut_short ? job_state::pending : job_state::unknown;
      view.traced = view.cut_short && (view.traced || !view.moves.empty());
    } else if (view.state == job_state::scheduled && job.is_cancelled()) {
      view.state = job_state::cancelled;
    } else if (!view.traced && !view.erased) {
      view.state = job_state::pending;
    }
  }

  /// Whether the job's dead record is not that of an earlier job with its id.
  static bool is_latest(const sought_job& job) {
    return id_since(json::text_of(member_of(job.dead_record, "body"))) >= time_of(job.view.sent_in);
  }

  static void take_place(sought_job& job) {
    job_view& view = job.view;
    const browsed_message& message = *job.message;
    const bool has_begun = view.state == job_state::running && message.state == message_state::running &&
                           member_of(view.line, "retry_count") == member_of(job.line, "retry_count");
    if (!has_begun) {
      view.worker = message.holder_name;
      view.started = 0;
    }
    view.state = state_in(message.state);
    view.traced = true;
    view.erased = false;
    view.message = job.message;
    view.line = job.line;
    view.queue = message.msg.queue;
    view.due = message.msg.due;
    view.finished = 0;
    if (job.is_cancelled() && !job.may_have_started() && !may_end_as_crashed(message.msg)) {
      view.state = job_state::cancelled;
    }
  }

  /// A purge cannot read an ordered queue that has a consumer, so it may have removed a job without a trace. The fact
  /// `purged/QUEUE` has the time of the last one.
  void doubt_purged() {
    std::optional<changed_facts> known;
    for (auto& [id, job] : jobs_) {
      job_view& view = job.view;
      if (view.state != job_state::queued || view.message || !is_ordered(view.queue)) continue;
      if (!known) known = broker().facts(0);
      const std::string name = "purged/" + std::string(unordered_queue(view.queue));
      for (const fact& each : known->facts) {
        if (each.name != name || !each.value) continue;
        unix_ms purged = 0;
        std::from_chars(each.value->data(), each.value->data() + each.value->size(), purged);
        if (purged < view.recorded) continue;
        view.state = job_state::pending;
        view.traced = false;
      }
    }
  }

  /// Step 5 at a broker that does not show its messages.
  void add_reported() {
    std::optional<std::vector<live_worker>> workers;
    for (auto& [id, job] : jobs_) {
      job_view& view = job.view;
      if (is_finished(view.state) || view.state == job_state::running || view.message || view.erased) continue;
      if (!workers) workers = live_workers(broker());
      for (const live_worker& worker : *workers) {
        const auto found = worker.running.find(id);
        // An earlier attempt stays in the report for a few seconds.
        if (found == worker.running.end() || found->second.since < std::max(view.recorded, time_of(view.sent_in))) {
          continue;
        }
        view.state = job_state::running;
        view.traced = true;
        view.worker = worker.name;
        view.task = found->second.task;
        view.reported_start = found->second.since;
        view.due = view.started = view.finished = 0;
      }
    }
  }

  /// Steps 5 and 6: tells the jobs that wait in a worker from those that run.
  void add_starts() {
    std::vector<sought_job*> held;
    for (auto& [id, job] : jobs_) {
      if (!job.is_held() || job.view.state == job_state::cancelled) continue;
      if (job.view.started == 0 && (how_.starts || job.is_cancelled())) held.push_back(&job);
    }
    if (held.empty()) return;
    const std::vector<live_worker> workers = live_workers(broker());
    std::map<const browsed_message*, const live_worker*> backlogs;
    std::vector<job_id> others;
    for (sought_job* job : held) {
      if (const live_worker* worker = find_holder(job->view, workers)) backlogs[job->view.message.get()] = worker;
      if (is_dropped(*job, workers)) others.push_back(job->view.id);
    }
    for (const auto& [message, worker] : backlogs) {
      for (const auto& [id, running] : worker->running) others.push_back(job_id::stored(id));
      read_job_lines(message->msg.id, message->msg.data.view(),
                     [&others](const std::string& id, std::string_view) { others.push_back(job_id::stored(id)); });
    }
    // After the reports, so that it has the result of a job that they no longer name.
    const std::map<std::string, job_view> stored = read_stored(others, false);
    std::map<const browsed_message*, std::set<std::string>> unstarted;
    for (const auto& [message, worker] : backlogs) unstarted[message] = find_unstarted(*message, *worker, stored);
    for (sought_job* job : held) {
      job_view& view = job->view;
      if (view.reported_start == 0 && unstarted[view.message.get()].count(view.id.text()) != 0) {
        view.state = job->is_cancelled_in(*backlogs.at(view.message.get())) ? job_state::cancelled : job_state::queued;
        view.worker.clear();
      }
      if (is_dropped(*job, workers) && !has_other_end(stored.at(view.id.text()))) view.state = job_state::cancelled;
    }
  }

  static bool has_other_end(const job_view& stored) {
    return is_finished(stored.state) && stored.state != job_state::cancelled;
  }

  /// Whether a worker has the job's own message, knows of its cancellation, and neither runs it nor stores its result.
  static bool is_dropped(const sought_job& job, const std::vector<live_worker>& workers) {
    if (job.view.reported_start != 0 || job.view.message->msg.jobs != 1) return false;
    return std::any_of(workers.begin(), workers.end(), [&job](const live_worker& worker) {
      return holds(worker, *job.view.message) && job.is_cancelled_in(worker) &&
             worker.all_running <= worker.running.size() && !worker.may_be_storing(job.view.message->msg.id);
    });
  }

  /// Names the worker of a held job. Returns it if the job may be among those that wait there.
  static const live_worker* find_holder(job_view& view, const std::vector<live_worker>& workers) {
    const message& held = view.message->msg;
    const live_worker* backlog = nullptr;
    for (const live_worker& worker : workers) {
      if (!holds(worker, *view.message)) continue;
      if (view.worker.empty() && view.message->holder != 0) view.worker = worker.name;
      if (const auto found = worker.running.find(view.id.text()); found != worker.running.end()) {
        view.worker = worker.name;
        view.reported_start = found->second.since;
        return nullptr;
      }
      if (worker.may_be_storing(held.id)) continue;
      const std::vector<std::string>& queues = worker.queues_waiting;
      const bool is_current = worker.reported >= std::max(time_of(held.id), held.due) && !view.message->holder_gone;
      if (is_current && std::find(queues.begin(), queues.end(), held.queue) != queues.end()) backlog = &worker;
    }
    return backlog;
  }

  /// The jobs of a held message that, by its worker's last report, have not started.
  /// Jobs start in the order of their lines. Each thread that was free, or has become free, may have taken one more.
  static std::set<std::string> find_unstarted(const browsed_message& held, const live_worker& worker,
                                              const std::map<std::string, job_view>& stored) {
    std::vector<std::string> open;
    read_job_lines(held.msg.id, held.msg.data.view(), [&](const std::string& id, std::string_view) {
      if (!is_finished(stored.at(id).state)) open.push_back(id);
    });
    const std::size_t named = worker.running.size();
    std::size_t free = std::max({worker.threads, worker.all_running, named}) - named;
    for (const auto& [id, running] : worker.running) {
      const job_view& other = stored.at(job_id::stored(id).text());
      const bool has_left = other.id.message == held.msg.id && std::find(open.begin(), open.end(), id) == open.end();
      if (has_left || is_finished(other.state)) ++free;
    }
    const bool in_turn = is_ordered(held.msg.queue);
    if (in_turn) free = std::min<std::size_t>(free, 1);
    std::set<std::string> unstarted;
    for (std::string& id : open) {
      const bool is_named = worker.running.count(id) != 0;
      if (free == 0 && !is_named) unstarted.insert(std::move(id));
      if (free != 0 && (in_turn || !is_named)) --free;
    }
    return unstarted;
  }

  sought_job* sought(const std::string& id) {
    const auto found = jobs_.find(id);
    return found == jobs_.end() ? nullptr : &found->second;
  }

  client& broker_;
  const abilities can_;
  const job_search& how_;
  std::map<std::string, sought_job> jobs_;  // by the text of their ids
  std::set<std::string> sent_again_;
  bool cut_short_ = false;
  bool has_called_ = false;
};

}  // namespace

std::vector<job_view> find_jobs(client& broker, const std::vector<job_id>& ids, const job_search& how) {
  const look_up found(broker, ids, how);
  std::vector<job_view> views;
  views.reserve(ids.size());
  for (const job_id& id : ids) views.push_back(found.view(id));
  return views;
}

}  // namespace leveret::core
