#include "settling/settling.hpp"

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "codec/caught.hpp"
#include "codec/id_since.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "message/large.hpp"
#include "message/packer.hpp"
#include "message/queue_names.hpp"
#include "settling/cancelled_lines.hpp"
#include "settling/delays.hpp"
#include "settling/job_records.hpp"
#include "settling/redelivery.hpp"
#include "settling/waits.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

/// The common properties of the lines in a new message.
struct shared_properties {
  std::string queue;
  unix_ms due = 0;
  bool rough_due = false;
  std::string reply;
  std::uint8_t priority = 0;
  std::vector<header> headers;
};

void publish_all(settlement& into, packer& lines, const shared_properties& shared, unix_ms now,
                 const random_source& random) {
  for (packed& batch : lines.take()) {
    message m;
    m.id = make_message_id(now, random);
    m.queue = shared.queue;
    m.data = body(batch.lines);
    m.jobs = batch.jobs;
    m.due = shared.due;
    m.rough_due = shared.rough_due;
    m.priority = shared.priority;
    m.reply = shared.reply;
    m.headers = shared.headers;
    into.publish.push_back(std::move(m));
  }
}

/// What a retry and a returned line keep: the idempotency key of their job, the queue for notices, the limit of
/// crashes, the gate of its steps, and what another program has set.
std::vector<header> lasting_headers(const message& m) {
  std::vector<header> kept;
  const auto names = {kHeaderClaim, kHeaderEnded, kHeaderMaxCrashes, kHeaderSteps, kHeaderCorrelation, kHeaderPlain};
  for (const header& h : m.headers) {
    if (std::find(names.begin(), names.end(), h.name) != names.end()) kept.push_back(h);
  }
  return kept;
}

/// When a worker dies, all its messages count as begun. So a job that must not start twice does not share a message.
std::uint32_t most_jobs(const message& m) { return starts_once(m) ? 1 : UINT32_MAX; }

void keep_dead(planned& plan, const message& m, const std::string& id, std::string_view task, std::string record,
               unix_ms now) {
  plan.what.dead.push_back(dead_job_of(m, id, std::move(record), now));
  ++plan.counts.dead;
  ++plan.of(key_of(task)).dead;
}

/// Marks the result of a job that has ended, and releases its key. A dead job's record keeps the key for a replay.
/// `keeps_id`: a cancellation without `terminate` has not released the key.
void end_claim(planned& plan, const message& m, std::size_t lines, const job_control* control = nullptr,
               bool keeps_id = false) {
  for (result_chunk& result : plan.what.results) mark_result(result, m);
  if (m.headers.empty() || lines != 1 || !plan.what.publish.empty() || plan.counts.parked > 0) return;
  const std::optional<claim> held = claim_of(m);
  if (!held || held->until == held_until::window) return;
  const unix_ms since = id_since(m.data.view());
  const bool cancelled =
      control != nullptr && control->is_cancelled(held->job, since) &&
      ((!keeps_id && caught_state(m.data.view()).empty()) || control->is_terminated(held->job, since));
  plan.what.released.push_back({held->key, held->job, cancelled});
  for (dead_job& dead : plan.what.dead) add_claim_to_record(dead.record, claim_text(*held));
}

/// The sender waits for this job too.
void add_dead_result(planned& plan, const message& m, std::string_view id, std::string_view reason,
                     std::string_view error) {
  if (m.reply.empty()) return;
  std::string_view root;
  std::uint32_t number = 0;
  if (!split_job_id(id, root, number)) return;
  result_chunk chunk{std::string(root), m.reply, number, number, {}};
  chunk.correlation = m.correlation();
  append_dead_result(chunk.data, number, reason, error, 0);
  plan.what.results.push_back(std::move(chunk));
}

/// Makes a job dead without an attempt. `text` is its line, if it can be trusted.
void add_dead(planned& plan, const message& m, line_returner::returned line, std::string_view reason,
              std::string_view text) {
  add_dead_result(plan, m, line.id, reason, line.error);
  ended_job ended;
  ended.id = line.id;
  ended.task = line.task;
  ended.state = "dead";
  ended.reason = reason;
  ended.error = line.error;
  ended.line = text;
  plan.ended.add(m, ended);
  keep_dead(plan, m, line.id, line.task, std::move(line.text), wall_clock_now());
  failed_line noted;
  noted.fate = line_fate::dead;
  noted.task = std::move(line.task);
  noted.id = std::move(line.id);
  noted.error = std::move(line.error);
  plan.dead.push_back(std::move(noted));
}

/// Returns lines that did not run, under explicit ids. A line that the codec refuses becomes dead here.
void give_back_lines(planned& plan, const delivery& d, const std::vector<std::uint32_t>& offsets,
                     const std::vector<std::uint32_t>* which, packer& lines, line_returner& returner) {
  const message& m = d.msg;
  const std::string_view all = m.data.view();
  const auto one = [&](std::uint32_t i) {
    const std::string_view line = all.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    line_returner::returned back = returner.give_back(m, line, i);
    if (back.dead) {
      add_dead(plan, m, std::move(back), kReasonMalformed, {});
    } else {
      add_again(lines, m, back.text);
      ++plan.counts.returned;
    }
  };
  if (which != nullptr) {
    for (const std::uint32_t i : *which) one(i);
  } else {
    for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) one(i);
  }
}

std::vector<std::uint32_t> lines_of(const message& m) {
  std::vector<std::uint32_t> offsets = split_lines(m.data.view());
  if (offsets.size() < 2) offsets = {0, 1};
  return offsets;
}

/// Creates notices for the ended jobs in `failures` and the results. Afterwards drops results that no sender wants.
/// Tells the others how to be pushed.
void tell_ends(planned& plan, const work& w, const std::vector<failed_line>& failures, unix_ms now,
               line_returner& returner) {
  const message& m = w.what().msg;
  for (result_chunk& result : plan.what.results) {
    result.push = m.find_header(kHeaderNoPush) == nullptr;
    result.correlation = m.correlation();
  }
  if (m.headers.empty() || m.find_header(kHeaderEnded) == nullptr) return;
  plan.ended.add(w, plan.what.results, failures, now, returner);
  if (m.reply.empty()) plan.what.results.clear();
}

/// Whether a retry counts as a failed attempt. Only then its error was added to the job's line.
bool is_charged(const failed_line& line) {
  const std::string noted = last_error(line.text);
  return !noted.empty() && line.error.compare(0, noted.size(), noted) == 0;
}

/// For the log, and for the counts by cause.
void note_again(planned& plan, failed_line&& line) {
  if (line.fate == line_fate::retry_after && !is_charged(line)) {
    if (line.task == kEndedTask && line.next_retry_count == 0) return;  // a notice was split, which is routine
    line.next_retry_count = 0;
  }
  line.text.clear();
  line.error.resize(std::min(line.error.find('\n'), line.error.size()));
  plan.again.push_back(std::move(line));
}

/// Counts by task. A message usually has a single task, which the pool has noted. Otherwise its lines are read again.
void count_succeeded(planned& plan, const work& w, const std::string& default_task, line_returner& returner) {
  if (plan.counts.succeeded == 0) return;
  const task_key only = w.ran_task();
  if (only != kNoTask && only != kSeveralTasks) {
    plan.of(only).succeeded = plan.counts.succeeded;
    return;
  }
  std::vector<bool> left(w.lines());
  for (const std::uint32_t line : w.unstarted()) left[line] = true;
  for (const std::uint32_t line : w.forgotten()) left[line] = true;
  for (std::uint32_t line = 0; line < w.lines(); ++line) {
    if (left[line]) continue;
    const std::string_view task = returner.task_of(w.line(line));
    ++plan.of(key_of(task.empty() ? default_task : task)).succeeded;
  }
  const auto take_away = [](tally& from, std::uint64_t lines) { from.succeeded -= std::min(from.succeeded, lines); };
  for (auto& [task, ends] : plan.tasks) take_away(ends, ends.not_succeeded());
  for (const auto& [task, lines] : w.settled()) take_away(plan.of(task), lines);
}

/// Adds the retries, waits and dead records of jobs that did not succeed.
void plan_failures(planned& plan, const message& m, std::vector<failed_line>& failures,
                   const settling_settings& settings, unix_ms now, const random_source& random) {
  // All lines with the same due time share a message, so that an outage does not turn a batch into single messages.
  std::map<backoff_group, packer> by_backoff;
  std::map<std::int64_t, packer> by_delay;  // retry_after: by time bucket
  const packer none(kBatchBytes, most_jobs(m));
  packer put_back = none;
  packer put_back_soon = none;  // another worker knows the task
  bool unknown_argument = false;
  packer held(kBatchBytes, 1);
  for (failed_line& line : failures) {
    const task_key task = key_of(line.task);
    plan.holds.insert(plan.holds.end(), line.holds.begin(), line.holds.end());
    switch (line.fate) {
      case line_fate::retry:
        add_again(by_backoff.try_emplace(backoff_group_of(line, settings), none).first->second, m, line.text);
        ++plan.counts.retried;
        ++plan.of(task).retried;
        note_again(plan, std::move(line));
        break;
      case line_fate::retry_after:
        add_again(
            by_delay
                .try_emplace((line.delay.count() + settings.due_bucket.count() - 1) / settings.due_bucket.count(), none)
                .first->second,
            m, line.text);
        ++plan.counts.retried;
        ++plan.of(task).retried;
        note_again(plan, std::move(line));
        break;
      case line_fate::parked:
        park_waiting(plan, m, std::move(line), now, random);
        ++plan.counts.parked;
        ++plan.of(task).parked;
        break;
      case line_fate::put_back:
        (is_known_elsewhere(line, settings) ? put_back_soon : put_back).add(line.text);
        plan.unknown_task = true;
        plan.known_elsewhere = plan.known_elsewhere || is_known_elsewhere(line, settings);
        unknown_argument = unknown_argument || line.reason == kReasonBadArguments;
        note_again(plan, std::move(line));
        ++plan.counts.returned;
        ++plan.of(task).returned;
        break;
      case line_fate::held:
        held.add(line.text);
        ++plan.counts.returned;
        ++plan.of(task).returned;
        break;
      case line_fate::expired:
        ++plan.counts.expired;
        ++plan.of(task).expired;
        break;
      case line_fate::cancelled:
        ++plan.counts.cancelled;
        ++plan.of(task).cancelled;
        if (!m.reply.empty()) record_interruption(plan.what, line, m.queue, now);
        break;
      case line_fate::call_ended:  // another program has imitated a call
        line.id = make_job_id(m.id, 1);
        line.error = "the line is not JSON";
        line.text = dead_record(line.id, {}, base_queue(m.queue), kReasonMalformed, line.error, nullptr, m.data.view());
        [[fallthrough]];
      case line_fate::dead:
        keep_dead(plan, m, line.id, line.task, std::move(line.text), now);
        plan.dead.push_back(std::move(line));
        break;
    }
  }

  // When they come back, the worker knows of the hold, and puts them off.
  if (!held.empty()) publish_all(plan.what, held, {m.queue, 0, false, m.reply, m.priority, m.headers}, now, random);

  // A job that failed with an exception is not a suspect, so it stays in its own queue.
  shared_properties shared{origin_of(m), 0, true, m.reply, m.priority, lasting_headers(m)};
  for (auto& [group, lines] : by_backoff) {
    const auto& [count, base, cap] = group;
    const std::chrono::milliseconds delay = backoff({0, base, cap}, count - 1, random);
    shared.due = now + delay.count();
    // RabbitMQ must not round up a delay that the application has chosen.
    shared.rough_due = base == settings.retries.backoff_base && cap == settings.retries.backoff_cap;
    if (delay <= settings.retries.backoff_cap) plan.last_retry_due = std::max(plan.last_retry_due, shared.due);
    for (failed_line& line : plan.again) {
      if (line.fate == line_fate::retry && backoff_group_of(line, settings) == group) {
        line.delay = delay;
      }
    }
    publish_all(plan.what, lines, shared, now, random);
  }
  shared.rough_due = false;
  for (auto& [bucket, lines] : by_delay) {
    const std::int64_t delay = bucket * settings.due_bucket.count();
    shared.due = now + delay;
    if (delay <= settings.retries.backoff_cap.count()) plan.last_retry_due = std::max(plan.last_retry_due, shared.due);
    publish_all(plan.what, lines, shared, now, random);
  }
  if (!plan.unknown_task) return;
  const unix_ms noted = view_of(m).unknown_since;
  const unix_ms since = noted != 0 ? noted : now;
  if (const std::string* const held = m.find_header(kHeaderPermit)) {  // so that the job keeps its turn
    shared.headers.push_back({kHeaderPermit, *held});
    shared.queue = is_permit_queue(m.queue) ? m.queue : shared.queue;
  }
  shared.headers.push_back({kHeaderUnknownSince, std::to_string(since)});
  // No worker can run these, so they stay out of the way: each wait is as long as all earlier ones.
  const std::chrono::milliseconds age(now - since);
  shared.rough_due = true;
  // Reports do not show who knows an argument. Such a job may need many tries to reach one new worker among old ones,
  // so its waits grow more slowly.
  shared.due =
      now + std::clamp(unknown_argument ? age / 32 : age, settings.unknown_first, settings.unknown_longest).count();
  publish_all(plan.what, put_back, shared, now, random);
  // These may reach the wrong worker several times. They do not expire while the right worker is alive.
  const std::chrono::milliseconds soon = std::clamp(age / 32, settings.put_back_soon, settings.put_back_delay);
  shared.due = now + soon.count();
  if (soon == settings.put_back_delay) shared.headers.back().value = std::to_string(now);
  shared.rough_due = false;
  publish_all(plan.what, put_back_soon, shared, now, random);
}

/// Returns the lines in `w.unstarted()` to their queue.
void plan_unstarted(planned& plan, const work& w, std::uint32_t jobs_per_part, unix_ms now, const random_source& random,
                    line_returner& returner) {
  if (w.unstarted().empty()) return;
  const message& m = w.what().msg;
  packer rest(jobs_per_part == kOnePart ? kSmallBytes : kBatchBytes, std::min(jobs_per_part, most_jobs(m)));
  give_back_lines(plan, w.what(), lines_of(m), &w.unstarted(), rest, returner);
  publish_all(plan.what, rest, {m.queue, 0, false, m.reply, m.priority, m.headers}, now, random);
}

template <class T>
void add_taken(std::vector<T>& to, std::vector<T> taken) {
  if (to.empty()) return to.swap(taken);
  std::move(taken.begin(), taken.end(), std::back_inserter(to));
}

/// Ends the cancelled jobs among those that did not start. In their queue they would count as waiting.
void end_cancelled(work& w, ended_lines& ended, const job_control* control, line_returner& returner) {
  if (control == nullptr || w.unstarted().empty()) return;
  const message& m = w.what().msg;
  std::vector<result_collector> results;
  results.emplace_back(m.id, m.reply);
  std::vector<std::uint32_t> left;
  for (const std::uint32_t i : w.unstarted()) {
    if (!is_cancelled(w, i, control, returner)) {
      left.push_back(i);
      continue;
    }
    const job_identity who = returner.identify(m, w.line(i), i);
    failed_line& gone = ended.failures.emplace_back();
    gone.fate = line_fate::cancelled;
    gone.id = who.id;
    gone.task = returner.identified()->task;
    gone.next_retry_count = returner.identified()->retry_count;
    if (w.wants_results()) results.front().add_failure(who.result_id, who.result_line, gone, {}, 0);
  }
  w.end_unstarted(std::move(left));
  for (result_chunk& chunk : result_collector::write(results)) ended.results.push_back(std::move(chunk));
}

}  // namespace

tally& planned::of(task_key task) {
  const auto found = std::find_if(tasks.begin(), tasks.end(), [task](const auto& one) { return one.first == task; });
  return found != tasks.end() ? found->second : tasks.emplace_back(task, tally{}).second;
}

std::string origin_of(const message& m) {
  std::optional<permits> held = permits_of(m);
  return held ? std::move(held->origin) : retry_queue(m.queue);
}

message single_message(const message& m, const std::string& queue, std::string line, unix_ms now,
                       const random_source& random) {
  message one;
  one.id = make_message_id(now, random);
  one.queue = queue;
  one.data = body(line.append("\n"));
  one.jobs = 1;
  one.priority = m.priority;
  one.reply = m.reply;
  one.headers = lasting_headers(m);
  return one;
}

planned plan_results(work& w, unix_ms now, line_returner& returner) {
  planned plan;
  plan.what.token = w.token();
  plan.what.final = false;
  plan.what.results = w.take_results();
  tell_ends(plan, w, {}, now, returner);
  for (result_chunk& result : plan.what.results) mark_result(result, w.what().msg);
  return plan;
}

planned plan_settlement(work& w, const settling_settings& settings, unix_ms now, const random_source& random,
                        line_returner& returner, std::uint32_t jobs_per_part, unix_ms since,
                        std::vector<job_steps>* steps, ended_lines ended) {
  planned plan;
  const message& m = w.what().msg;
  plan.what.token = w.token();
  if (w.wants_results()) add_taken(ended.results, w.take_results());
  plan.counts.succeeded = w.succeeded_lines();
  const bool all_succeeded = plan.counts.succeeded == w.lines();
  if (!all_succeeded) {
    add_taken(ended.failures, w.take_failures());
    end_cancelled(w, ended, settings.control, returner);
  }
  std::vector<failed_line>& failures = ended.failures;
  // A killed process could not report when the only job began.
  if (w.lines() == 1 && failures.size() == 1 && failures[0].fate == line_fate::dead &&
      failures[0].next_retry_count > 0 && failures[0].started == 0) {
    failures[0].started = since;
  }
  plan.what.results = std::move(ended.results);
  tell_ends(plan, w, failures, now, returner);
  if (steps != nullptr || !m.headers.empty()) finish_gates(plan, w, failures, {}, steps, settings.control, returner);
  if (!all_succeeded) plan_failures(plan, m, failures, settings, now, random);
  count_succeeded(plan, w, settings.default_task, returner);
  plan_unstarted(plan, w, jobs_per_part, now, random, returner);
  const bool has_succeeded_with_steps = all_succeeded && steps != nullptr && w.lines() == 1;
  if (has_succeeded_with_steps) static_cast<void>(returner.identify(m, w.line(0), 0));
  end_claim(plan, m, w.lines(), settings.control, has_succeeded_with_steps && returner.catches_cancel());
  return plan;
}

planned plan_part(work& w, ended_lines& ended, const settling_settings& settings, unix_ms now,
                  const random_source& random, line_returner& returner, std::uint32_t jobs_per_part,
                  std::vector<job_steps>& steps) {
  planned plan;
  plan.what.token = w.token();
  plan.what.final = false;
  if (jobs_per_part != 0) end_cancelled(w, ended, settings.control, returner);
  plan.what.results = std::move(ended.results);
  tell_ends(plan, w, ended.failures, now, returner);
  finish_gates(plan, w, ended.failures, ended.unended, &steps, settings.control, returner);
  plan_failures(plan, w.what().msg, ended.failures, settings, now, random);
  // Successes are counted at the end, as the lines that are left.
  for (const auto& [task, ends] : plan.tasks) w.note_settled(task, ends.not_succeeded());
  if (jobs_per_part != 0) {
    plan_unstarted(plan, w, jobs_per_part, now, random, returner);
    w.forget_unstarted();
  }
  return plan;
}

planned plan_only_unstarted(work& w, std::uint32_t jobs_per_part, unix_ms now, const random_source& random,
                            line_returner& returner) {
  planned plan;
  plan.what.token = w.token();
  plan.what.final = false;
  plan_unstarted(plan, w, jobs_per_part, now, random, returner);
  w.forget_unstarted();
  return plan;
}

message with_only(const message& m, const std::vector<std::uint32_t>& lines, line_returner& returner) {
  const std::vector<std::uint32_t> offsets = lines_of(m);
  std::string text;
  for (const std::uint32_t i : lines) {
    const std::string_view line = m.data.view().substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    const line_returner::returned back = returner.give_back(m, line, i);
    text.append(back.dead ? line : back.text).push_back('\n');
  }
  message left = m;
  left.data = body(text);
  left.jobs = static_cast<std::uint32_t>(lines.size());
  return left;
}

planned plan_pass_on(const delivery& d) {
  planned plan;
  plan.what.token = d.token;
  message again = d.msg;
  if (d.returns > 0) charge_crashes(again, crashes_of(d));
  plan.what.publish.push_back(std::move(again));
  return plan;
}

planned plan_forward(const delivery& d, const std::vector<std::uint32_t>& lines, const std::string& queue, unix_ms now,
                     const random_source& random, line_returner& returner) {
  planned plan;
  plan.what.token = d.token;
  packer rest(kBatchBytes, most_jobs(d.msg));
  give_back_lines(plan, d, lines_of(d.msg), &lines, rest, returner);
  plan.counts.returned = 0;
  publish_all(plan.what, rest, {queue, 0, false, d.msg.reply, d.msg.priority, lasting_headers(d.msg)}, now, random);
  return plan;
}

planned plan_move(const delivery& d, const std::string& queue, bool singles, unix_ms now, const random_source& random,
                  line_returner& returner) {
  planned plan;
  plan.what.token = d.token;
  const std::vector<std::uint32_t> offsets = lines_of(d.msg);
  packer lines(kBatchBytes, singles ? 1 : most_jobs(d.msg));
  give_back_lines(plan, d, offsets, nullptr, lines, returner);
  shared_properties shared{queue, 0, false, d.msg.reply, d.msg.priority, d.msg.headers};
  remove_header(shared.headers, kHeaderUnknownSince);
  remove_header(shared.headers, kHeaderCrashes);
  set_header(shared.headers, kHeaderSuspect, singles || offsets.size() == 2 ? kSuspectSingle : kSuspectBatch);
  publish_all(plan.what, lines, shared, now, random);
  end_claim(plan, d.msg, offsets.size() - 1);
  return plan;
}

planned plan_return_as_new(const delivery& d, unix_ms now, const random_source& random, line_returner& returner) {
  planned plan;
  plan.what.token = d.token;
  packer lines(kBatchBytes, most_jobs(d.msg));
  give_back_lines(plan, d, lines_of(d.msg), nullptr, lines, returner);
  shared_properties shared{d.msg.queue, 0, false, d.msg.reply, d.msg.priority, d.msg.headers};
  remove_header(shared.headers, kHeaderCrashes);
  if (crashes_of(d) > 0) shared.headers.push_back({kHeaderCrashes, std::to_string(crashes_of(d))});
  publish_all(plan.what, lines, shared, now, random);
  end_claim(plan, d.msg, lines_of(d.msg).size() - 1);
  return plan;
}

planned plan_refused(const delivery& d, const refused_delivery& why, line_returner& returner) {
  planned plan;
  plan.what.token = d.token;
  const std::vector<std::uint32_t> offsets = lines_of(d.msg);
  const std::string_view all = d.msg.data.view();
  for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = all.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    line_returner::returned dead = returner.refused(d.msg, line, i, why);
    add_dead(plan, d.msg, std::move(dead), why.reason, d.refused ? std::string_view() : line);
  }
  return plan;
}

void give_up_publish(planned& plan, std::size_t index, const std::string& why, line_returner& returner) {
  const auto at = plan.what.publish.begin() + static_cast<std::ptrdiff_t>(index);
  delivery never;
  never.msg = std::move(*at);
  plan.what.publish.erase(at);
  planned dead = plan_refused(never, {kReasonDelivery, why}, returner);
  std::move(dead.what.dead.begin(), dead.what.dead.end(), std::back_inserter(plan.what.dead));
  std::move(dead.what.results.begin(), dead.what.results.end(), std::back_inserter(plan.what.results));
  std::move(dead.dead.begin(), dead.dead.end(), std::back_inserter(plan.dead));
  plan.ended.add(std::move(dead.ended));
  plan.counts.dead += dead.counts.dead;
  plan.counts.retried -= std::min(plan.counts.retried, dead.counts.dead);
  for (const auto& [task, ends] : dead.tasks) {
    tally& of = plan.of(task);
    of.dead += ends.dead;
    of.retried -= std::min(of.retried, ends.dead);
  }
}

bool has_too_many_lines(const message& m) {
  const std::string_view data = m.data.view();
  return data.size() > kMaxLines && static_cast<std::size_t>(std::count(data.begin(), data.end(), '\n')) > kMaxLines;
}

planned plan_too_many_lines(const delivery& d) {
  planned plan;
  plan.what.token = d.token;
  line_returner::returned dead;
  dead.id = make_job_id(d.msg.id, 1);
  dead.error = "the message has more than " + std::to_string(kMaxLines) +
               " lines, and none of them was read; send more messages instead. Its first 64 KiB are kept";
  dead.text = dead_record(dead.id, {}, base_queue(d.msg.queue), kReasonTooLong, dead.error, nullptr,
                          d.msg.data.view().substr(0, kBatchBytes));
  add_dead(plan, d.msg, std::move(dead), kReasonTooLong, {});
  return plan;
}

planned plan_crashed(const delivery& d, std::int32_t crashes, line_returner& returner) {
  planned plan;
  plan.what.token = d.token;
  const std::vector<std::uint32_t> offsets = lines_of(d.msg);
  const std::string_view all = d.msg.data.view();
  for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = all.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    line_returner::returned dead = returner.crashed(d.msg, line, i, crashes);
    add_dead(plan, d.msg, std::move(dead), kReasonCrashed, line);
  }
  end_claim(plan, d.msg, offsets.size() - 1);
  return plan;
}

}  // namespace leveret::core
