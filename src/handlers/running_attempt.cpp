#include "handlers/running_attempt.hpp"

#include <algorithm>
#include <utility>

#include "base/faults.hpp"
#include "codec/id_since.hpp"
#include "codec/progressed.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// The largest error text. It must fit into a broker's message several times.
constexpr std::size_t kMaxErrorBytes = std::size_t{64} << 10;
constexpr const char* kExpiredInBetween = "it had begun, and its time ended before it could go on";

}  // namespace

bool running_attempt::is_in_time(outcome_sink& sink) const {
  if (!expires_at || time.wall() < *expires_at || catches) return true;
  if (retry_count > 0) {
    end_otherwise(sink, line_fate::expired, last_error(line), retry_count);
  } else if (!foreign && has_steps(line)) {
    end_otherwise(sink, line_fate::expired, kExpiredInBetween, 1);
  } else {
    end_otherwise(sink, line_fate::expired, {}, 0);
  }
  return false;
}

bool running_attempt::is_within_limits(const registered_task& of, outcome_sink& sink) const {
  if (of.limits.empty()) return true;
  const unix_ms now = time.wall();
  failed_line held;
  for (const task_limit& limit : of.limits) {
    if (!limit.cost_of(line, foreign)) {
      end_dead(sink, kReasonBadArguments, limit.cost_error(line, foreign), false);
      return false;
    }
    if (limit.per.count() == 0 || !settings.holds.any(now) || !settings.applies_limits || is_ordered(queue)) continue;
    std::string gate = limit.gate_of(line, foreign);
    const unix_ms until = settings.holds.end_of(gate);
    if (until > now) held.holds.push_back({std::move(gate), until});
  }
  if (held.holds.empty()) return true;
  held.fate = line_fate::held;
  held.id = who.id;
  held.task = task;
  held.text = rewrite_line(line, who.id, retry_count, nullptr, task);
  sink.failed(who, std::move(held), {}, 0);
  return false;
}

std::vector<rate_hold> running_attempt::hold_rates(std::int64_t delay_ms,
                                                   const std::optional<std::string>& only) const {
  const unix_ms now = time.wall();
  const unix_ms until = now + std::clamp<unix_ms>(delay_ms, 0, kUnusedGateStays.count());
  std::vector<rate_hold> all;
  std::string others;
  for (const task_limit& limit : settings.tasks->find(task)->limits) {
    if (limit.per.count() == 0) continue;
    if (const std::string_view name = limit.name.empty() ? task : std::string_view(limit.name); only && name != *only) {
      others.append(others.empty() ? "\"" : " or \"").append(name).push_back('"');
      continue;
    }
    all.push_back({limit.gate_of(line, foreign), until});
    settings.holds.hold(all.back().gate, until, now);
  }
  if (all.empty() && settings.log != nullptr) {
    const std::string why = only && !others.empty()
                                ? "it has no rate named \"" + *only + "\", so only this job waits; name " + others
                                : "it has no rate, so only this job waits; give the task a limit with per";
    settings.log->log(LEVERET_WARNING, "no_rate_to_hold", who.id,
                      "cannot hold the limit of \"" + std::string(task) + "\": " + why);
  }
  return all;
}

void running_attempt::end_dead(outcome_sink& sink, const char* reason, std::string_view error, bool ran) const {
  failed_line dead;
  dead.fate = line_fate::dead;
  dead.id = who.id;
  dead.reason = reason;
  dead.error = error;
  dead.task = task;
  dead.next_retry_count = retry_count + (ran ? 1 : 0);
  dead.started = started;
  dead.holds = holds;
  const failed_attempt attempt{time.wall(), settings.worker, dead.error};
  dead.text = dead_record(who.id, task, base_queue(queue), reason, error, ran ? &attempt : nullptr, line);
  if (ran) faults::hit(faults::point::after_result);
  const std::uint32_t attempts = dead.next_retry_count;
  sink.failed(who, std::move(dead), reason, attempts);
}

void running_attempt::end_otherwise(outcome_sink& sink, line_fate fate, std::string error,
                                    std::uint32_t attempts) const {
  failed_line ended;
  ended.fate = fate;
  ended.id = who.id;
  ended.error = std::move(error);
  ended.task = task;
  ended.next_retry_count = attempts;
  ended.started = started;
  ended.holds = holds;
  sink.failed(who, std::move(ended), {}, attempts);
}

void running_attempt::park(outcome_sink& sink, const job_wait& wait) const {
  failed_line parked;
  parked.fate = line_fate::parked;
  parked.next_retry_count = retry_count;
  parked.id = who.id;
  parked.task = task;
  parked.text = rewrite_line(with_start(line, foreign ? 0 : started), who.id, retry_count, nullptr, task);
  parked.wait = wait;
  parked.wait.due = std::min({wait.due, expires_at.value_or(kNeverDue), kNeverDue - 1});
  faults::hit(faults::point::after_result);
  sink.failed(who, std::move(parked), {}, 0);
}

void running_attempt::catch_end(outcome_sink& sink, job_state state, unix_ms since) const {
  const std::string caught = with_caught(line, state, since);
  running_attempt next = *this;
  next.line = caught;
  if (caught_state(line).empty()) next.retry_count = 0;
  job_wait wait;
  wait.steps = wait.until.gate = steps_gate(who.id, first_since(who.id, line));
  wait.due = time.wall();
  next.park(sink, wait);
}

unix_ms running_attempt::after_cancellation() const {
  const unix_ms since = cancellable_since(line);
  if (settings.control == nullptr || !settings.control->is_cancelled(who.id, since)) return 0;
  const unix_ms cancelled = settings.control->cancelled_at(who.id);  // first, or it could pass a termination
  return settings.control->is_terminated(who.id, since) ? 0 : cancelled + 1;
}

bool running_attempt::decide_catch(outcome_sink& sink, std::optional<unix_ms> next_start,
                                   const std::optional<next_attempt>& next) const {
  if (next && (next->ends_cancelled || next->ends_expired)) {
    const bool has_run = !caught_state(line).empty();
    const std::string error = !next->ends_expired ? "" : has_run ? kExpiredInBetween : last_error(line);
    running_attempt last = *this;
    last.started = has_run ? started : 0;
    last.end_otherwise(sink, next->ends_expired ? line_fate::expired : line_fate::cancelled, error,
                       retry_count + (has_run ? 1 : 0));
  } else if (settings.control != nullptr && settings.control->is_cancelled(who.id, cancellable_since(line))) {
    const unix_ms since = after_cancellation();
    if (since == 0) return false;
    catch_end(sink, job_state::cancelled, since);
  } else if (next_start && expires_at && *next_start >= *expires_at) {
    catch_end(sink, job_state::expired, 0);
  } else {
    return false;
  }
  return true;
}

void running_attempt::end(outcome_sink& sink, leveret_outcome outcome, std::string_view result, bool complete,
                          std::string_view failure, std::int64_t delay_ms,
                          const std::optional<next_attempt>& next) const {
  running_attempt ended = *this;
  std::string marked;
  if (next && next->has_steps) {
    marked = next->progressed ? progressed(line) : with_steps(std::string(line));
    ended.line = marked;
    if (next->progressed) ended.retry_count = 0;
  }
  const bool goes_on = outcome == LEVERET_RETRY_AFTER && next && (next->wait || !next->charged);
  if (catches && outcome != LEVERET_SUCCEEDED && !goes_on && !caught_state(line).empty()) {
    // The undo has failed. That counts, even if the job was cancelled again in the meantime.
    if (const unix_ms since = after_cancellation(); since != 0) {
      marked = with_caught(ended.line, job_state::cancelled, since);
      ended.line = marked;
    }
  }
  if (outcome == LEVERET_RETRY_AFTER && next && next->holds_rates) ended.holds = hold_rates(delay_ms, next->held_name);
  ended.decide(sink, outcome, result, complete, failure, delay_ms, next);
}

void running_attempt::decide(outcome_sink& sink, leveret_outcome outcome, std::string_view result, bool complete,
                             std::string_view failure, std::int64_t delay_ms,
                             const std::optional<next_attempt>& next) const {
  if (catches && outcome != LEVERET_SUCCEEDED) {
    const bool comes_back = outcome == LEVERET_RETRY_AFTER;
    if (decide_catch(sink, comes_back ? std::optional(time.wall() + delay_ms) : std::nullopt, next)) return;
  }
  if (outcome != LEVERET_SUCCEEDED && settings.control != nullptr &&
      settings.control->is_cancelled(who.id, cancellable_since(line))) {
    // It was asked to end, and did. Its error tells where it was.
    end_otherwise(sink, line_fate::cancelled, std::string(failure.substr(0, kMaxErrorBytes)), retry_count + 1);
    return;
  }
  failure = failure.substr(0, kMaxErrorBytes);
  // What would end the job, or replace its argument, may be meant for another one. A run alone shows that.
  bool goes_alone =
      shares_failure && (outcome == LEVERET_RETRY_AFTER ? next && next->other_arguments : outcome != LEVERET_FAILED);
  switch (goes_alone ? LEVERET_FAILED : outcome) {
    case LEVERET_SUCCEEDED:
      if (!complete) {
        end_dead(sink, kReasonBadResult, "the result is not one complete JSON value", true);
      } else if (result.size() > kMaxResultBytes) {
        end_dead(sink, kReasonBadResult,
                 "result too large: " + std::to_string(result.size()) +
                     " bytes, at most 64 MiB; store it, and return where it is",
                 true);
      } else {
        faults::hit(faults::point::after_result);
        sink.succeeded(who, result, started);
      }
      return;
    case LEVERET_REJECTED:
      end_dead(sink, kReasonRejected, failure, true);
      return;
    case LEVERET_BAD_ARGUMENTS:
      end_dead(sink, kReasonBadArguments, failure, true);
      return;
    case LEVERET_BAD_RESULT:
      end_dead(sink, kReasonBadResult, failure, true);
      return;
    case LEVERET_RETRY_AFTER:
    case LEVERET_FAILED:
      break;
  }
  if (outcome == LEVERET_RETRY_AFTER && next && next->wait) {
    park(sink, *next->wait);
    return;
  }
  // A job that ends early because the worker stops has not failed. It continues on another worker.
  const bool given_back =
      outcome == LEVERET_RETRY_AFTER && (!next || next->asked) && settings.stop_flag->load(std::memory_order_relaxed);
  const bool unlimited = outcome == LEVERET_RETRY_AFTER && next && !next->limited;
  const bool charged = (unlimited || !given_back) && (outcome != LEVERET_RETRY_AFTER || !next || next->charged);
  if (charged && !unlimited && !may_retry(settings.retries, retry_count, job_retries, task_retries)) {
    if (!shares_failure) return end_dead(sink, kReasonException, failure, true);
    goes_alone = true;
  }
  if (outcome == LEVERET_RETRY_AFTER && !given_back && expires_at && time.wall() + delay_ms >= *expires_at) {
    // The job would expire before its next attempt, so its sender need not wait until then.
    faults::hit(faults::point::after_result);
    end_otherwise(sink, line_fate::expired, std::string(failure), retry_count + 1);
    return;
  }
  failed_line retry;
  retry.fate = outcome == LEVERET_RETRY_AFTER ? line_fate::retry_after : line_fate::retry;
  retry.next_retry_count = retry_count + (charged ? 1 : 0);
  retry.delay = std::chrono::milliseconds(std::max<std::int64_t>(delay_ms, 0));
  retry.id = who.id;
  retry.error = failure;
  retry.task = task;
  retry.holds = holds;
  const failed_attempt attempt{time.wall(), settings.worker, retry.error};
  retry.text = rewrite_line(with_start(line, foreign ? 0 : started), who.id, retry.next_retry_count,
                            charged ? &attempt : nullptr, task);
  if (goes_alone) {
    retry.text = to_run_alone(std::move(retry.text));
  } else if (outcome == LEVERET_RETRY_AFTER && next && next->other_arguments) {
    retry.text = with_arguments_marked(line, with_arguments(retry.text, {next->args, next->kwargs, next->value_types}));
    if (retry.text.size() > kMaxLineBytes) {
      end_dead(sink, kReasonException,
               "cannot try again with other arguments: the job would have " + std::to_string(retry.text.size()) +
                   " bytes, at most 64 MiB; give a reference to the data instead",
               true);
      return;
    }
  }
  faults::hit(faults::point::after_result);
  sink.failed(who, std::move(retry), {}, 0);
}

}  // namespace leveret::core
