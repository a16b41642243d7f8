#include "jobs/result_watch.hpp"

#include <algorithm>
#include <atomic>
#include <leveret/error.hpp>
#include <utility>
#include <vector>

#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "jobs/job_finder.hpp"
#include "jobs/live_workers.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::milliseconds kLongestPause{30'000};
constexpr std::chrono::milliseconds kTurn{100};
constexpr int kSavedTurns = 20;
constexpr std::chrono::seconds kExplainedIn{5};  // the caller's timeout has already passed

/// Shares the look-ups of this process among its waits.
bool take_process_turn(result_watch::clock::time_point now) {
  using ticks = result_watch::clock::rep;
  static std::atomic<ticks> used_until{0};
  const ticks earliest = (now - kSavedTurns * kTurn).time_since_epoch().count();
  ticks used = used_until.load();
  const ticks next = std::max(used, earliest) + result_watch::clock::duration(kTurn).count();
  return next <= now.time_since_epoch().count() && used_until.compare_exchange_strong(used, next);
}

std::string workers_take(std::size_t count) {
  if (count == 0) return "no worker takes";
  return count == 1 ? "1 worker takes" : std::to_string(count) + " workers take";
}

/// Which queues the workers read instead.
std::string other_queues(const std::vector<live_worker>& workers) {
  std::set<std::string> queues;
  for (const live_worker& worker : workers) queues.insert(worker.queues.begin(), worker.queues.end());
  std::string names;
  for (const std::string& queue : queues) names += (names.empty() ? "" : ", ") + queue;
  return names.empty() ? names : " (" + workers_take(workers.size()) + " those of " + names + ")";
}

bool has_reader(const std::vector<live_worker>& workers, const std::string& queue) {
  return std::any_of(workers.begin(), workers.end(), [&queue](const live_worker& each) {
    return std::find(each.queues.begin(), each.queues.end(), queue) != each.queues.end();
  });
}

/// Whether workers read the queue, and none of them has the task.
bool is_unknown_task(const std::vector<live_worker>& workers, const std::string& task, const std::string& queue) {
  const auto is_queue = [&queue](const std::string& name) { return base_queue(name) == base_queue(queue); };
  bool is_read = false;
  for (const live_worker& worker : workers) {
    if (std::none_of(worker.queues.begin(), worker.queues.end(), is_queue)) continue;
    if (worker.has_task(task)) return false;
    is_read = true;
  }
  return is_read && !task.empty();
}

}  // namespace

result_watch::result_watch(job_id id, std::string named, bool was_sent)
    : id_(std::move(id)), named_(std::move(named)), was_sent_(was_sent) {}

bool result_watch::take_turn() {
  const clock::time_point now = clock::now();
  if (now < next_) return false;
  put_off();
  return was_missing_ || take_process_turn(now);
}

/// Waits that began together must not always ask together, or the same ones would get the turns.
void result_watch::put_off() {
  pause_ = std::min(2 * pause_, kLongestPause);
  next_ = clock::now() + pause_ - full_jitter(0, pause_ / 4, pause_ / 4, system_random());
}

std::optional<job_view> result_watch::look(client& broker) {
  if (!broker.get_abilities().keeps_results) return std::nullopt;
  const bool was_missing = std::exchange(was_missing_, false);
  job_view job;
  try {
    job_search how;
    how.starts = false;
    how.quick = !was_sent_;
    job = look_up_job(broker, id_, how);
    if (is_finished(job.state)) return job;
    was_sent_ = was_sent_ || job.traced;
    if (job.state != job_state::unknown) return std::nullopt;
    // Anyone may send a job with a chosen id later. Any other id exists only once its job was sent.
    if (!job.erased && !was_sent_ && (!id_.is_made() || may_be_in_transaction(broker))) return std::nullopt;
  } catch (const error&) {
    return std::nullopt;
  }
  const std::string cannot = "there is no result of " + named_ + ": ";
  if (job.erased) throw not_found(cannot + "the job has finished, and was erased from " + broker.where());
  if (!was_missing) {  // its result may be on the way to this program, or its transaction has just committed
    was_missing_ = true;
    next_ = clock::now() + kFirstLook / 2;
    return std::nullopt;
  }
  const char* const never = was_sent_ ? "" : "it was never sent there, or ";
  throw not_found(cannot + broker.where() + " has no trace of the job: " + never +
                  "its result was not kept, has expired or was dropped at the limit for stored results, or its message "
                  "was deleted. It may have run: check that before you send a new job");
}

bool result_watch::may_be_in_transaction(client& broker) {
  if (!broker.get_abilities().has_transactions) return false;
  std::set<std::string> open;
  for (report& each : broker.known("transaction", {})) {
    if (!senders_ || senders_->count(each.id) != 0) open.insert(std::move(each.id));
  }
  senders_ = std::move(open);
  return !senders_->empty();
}

std::string why_no_result(client& broker, const job_view& job, std::string task, std::string queue) {
  std::string where = " from " + broker.where();
  if (job.erased) return where + ": the job has finished, and was erased";
  if (job.state == job_state::unknown) {
    return where +
           ": the broker has no trace of the job; it was never sent there, or its result was not kept or has expired";
  }
  // Each question would wait for the connection, long after the caller's timeout.
  if (const health now = broker.how_it_is(); now.state == health_state::connecting) {
    return where + ": the connection is lost (" + now.detail + "); wait again when it is back";
  }
  if (!job.line.empty()) task = json::text_of(member_of(job.line, "task"));
  const bool is_sender = !queue.empty();
  if (!is_sender) queue = base_queue(job.queue);
  if (queue.empty()) return where;
  const std::string of_queue = " of queue \"" + queue + "\"";
  try {
    const std::vector<live_worker> workers = live_workers(broker, kExplainedIn);
    if (is_unknown_task(workers, task, queue)) {
      return where + ": no worker" + of_queue + " knows the task \"" + task +
             "\"; start or update a worker that has it";
    }
    if (is_ordered(queue) || is_ordered(job.queue)) {
      const std::string name(unordered_queue(queue));
      if (!has_reader(workers, all_ordered(name))) {
        return where + ": no worker takes the ordered jobs of queue \"" + name + '"' + other_queues(workers) +
               "; start one: leveret worker --ordered " + name;
      }
    }
    const std::vector<queue_stats> stats = is_sender ? broker.glance(queue, kExplainedIn) : std::vector<queue_stats>();
    std::optional<std::uint64_t> consumers = stats.empty() ? std::nullopt : stats.front().consumers;
    if (!consumers) return where;
    const auto pulls = [&queue](const live_worker& each) {
      return std::find(each.pulled_queues.begin(), each.pulled_queues.end(), queue) != each.pulled_queues.end();
    };
    if (const auto pullers = std::count_if(workers.begin(), workers.end(), pulls); pullers > 0) consumers = pullers;
    const std::string said = where + ": " + workers_take(*consumers) + " jobs" + of_queue;
    // The workers of a paused queue are no consumers.
    if (*consumers == 0 && !has_reader(workers, queue))
      return said + other_queues(workers) + "; start one: leveret worker";
    return said + "; ask why the job waits: leveret jobs why " + job.id.shown();
  } catch (const error& wrong) {
    return where + "; cannot find out whether a worker takes jobs" + of_queue + ": " + wrong.what();
  }
}

}  // namespace leveret::core
