// Settles a delivery when its jobs have ended, and tries again if that fails.
#include <algorithm>
#include <iterator>
#include <memory>
#include <string>
#include <utility>

#include "base/faults.hpp"
#include "message/crashes.hpp"
#include "worker/ended_jobs.hpp"
#include "worker/job_records.hpp"
#include "worker/measures.hpp"
#include "worker/tracker.hpp"

namespace leveret::core {

void tracker::on_ended(const std::shared_ptr<work>& w) {
  const delivery_token token = w->what().token;
  const auto found = active_.find(token);
  if (found == active_.end()) return;
  if (found->second.flushing > 0) {
    found->second.ended = true;
    return;
  }
  active a = std::move(found->second);
  active_.erase(found);
  --a.queue->held;
  std::optional<std::vector<job_steps>> steps;
  if (std::vector<job_steps>* const noted = steps_of(w->what().msg)) {
    steps = std::move(*noted);
    steps_.erase(w->what().msg.id);
  }
  // The threads of this message are free, unless others of its messages wait for them. Messages of other priorities
  // always wait, so they do not count.
  if (throttled_ > 0 && w->unstarted().size() < w->lines() &&
      (active_.size() < pool_.threads() || has_rivals(*a.queue))) {
    unthrottle();
  }
  if (a.lost) {
    run_behind(*a.queue);
    check_drained();
    schedule_burst_check();
    return;
  }
  if (a.doubtful && broker_.replaces_in_place) {
    release(token);
    return;
  }
  // Returned unchanged if nothing ran. The same for a message whose lines may already be elsewhere, and for an ordered
  // one with some finished lines: its place is in front of all others, and nothing can be published there. Those lines
  // run again.
  if (a.doubtful || w->unstarted().size() == w->lines() || (a.queue->ordered && !w->unstarted().empty())) {
    // A returned suspect continues as a new message. Otherwise the next worker would see returns that do not count any
    // more.
    const bool suspect = a.queue->suspects && (crashes_of(w->what()) != 0 || w->what().redelivered);
    // If a release counts as a return, the next worker must assume that the message has begun.
    if (!suspect && !a.republish && !(broker_.release_counts_as_return && starts_once(w->what().msg))) {
      release(token);
      return;
    }
    pending back;
    back.queue = a.queue;
    back.plan = suspect ? plan_suspect_return(w->what(), loop_.wall(), random_, returner_) : plan_pass_on(w->what());
    settle(std::move(back));
    return;
  }
  const std::uint32_t part = a.shared ? jobs_per_part(a) : UINT32_MAX;
  pending p;
  p.queue = a.queue;
  p.message_id = w->what().msg.id;
  p.same = same_as(*a.queue, w->what().msg);
  p.lines = w->lines() - static_cast<std::uint32_t>(w->unstarted().size());
  p.since = a.since;
  const unix_ms now = loop_.wall();
  const unix_ms since = now - std::chrono::duration_cast<std::chrono::milliseconds>(loop_.now() - a.since).count();
  p.plan = plan_settlement(*w, settings_.settling, now, random_, returner_, part, since, steps ? &*steps : nullptr);
  complete(p.plan.what, a, *w);
  if (p.plan.unknown_task) ask_for_tasks();
  settle(std::move(p));
}

void tracker::complete(settlement& s, active& a, const work& w) {
  if (w.what().msg.reply.empty()) return;
  std::move(a.unstored.begin(), a.unstored.end(), std::back_inserter(s.results));
  a.unstored.clear();
  if (!broker_.records) return s.records.clear();
  const unix_ms now = loop_.wall();
  record_ends(s, w, a.recorded, settings_.worker, now, returner_);
  record_moves(s, w.what().msg, !broker_.browse_live, now, returner_);
}

void tracker::ask_for_tasks() {
  if (std::exchange(tasks_asked_, true)) return;
  transport_.known(kReportWorker, "", [this](const std::vector<report>& workers, const maybe_failure& why) {
    loop_.after(settings_.ask_again, [this] { tasks_asked_ = false; });
    if (why) return;
    std::string tasks;
    for (const report& each : workers) {
      if (const auto known = tasks_of_live_worker(each.body)) tasks += (tasks.empty() ? "" : ", ") + *known;
    }
    settings_.settling.known_tasks = std::move(tasks);
  });
}

void tracker::settle(pending&& p) {
  ++settling_;
  ++p.queue->held;
  if (p.last && !permits_.empty()) return_permits(p.plan);
  if (!p.plan.ended.empty()) {
    const unix_ms now = loop_.wall();
    std::vector<message> notices = p.plan.ended.take(now, random_);
    tell_own(notices, settings_.first, now, random_);
    std::move(notices.begin(), notices.end(), std::back_inserter(p.plan.what.notices));
  }
  ready_to_settle_.push_back(std::move(p));
  if (flush_posted_) return;
  flush_posted_ = true;
  // After the current task, so that everything that has ended by then shares one transaction.
  loop_.post_or_run([this] { flush_settlements(); });
}

void tracker::flush_settlements() {
  flush_posted_ = false;
  auto batch = std::make_shared<std::vector<pending>>(std::exchange(ready_to_settle_, {}));
  ready_to_settle_.reserve(batch->size());
  std::vector<settlement> what;
  what.reserve(batch->size());
  for (pending& p : *batch) {
    if (p.last) faults::hit(faults::point::before_settle);
    what.push_back(p.plan.what);
  }
  transport_.settle(std::move(what), [this, batch](const std::vector<settle_outcome>& outcomes) {
    const loop::clock::time_point now = loop_.now();
    for (const pending& p : *batch) ++p.queue->together;
    for (std::size_t i = 0; i < batch->size(); ++i) on_settled(std::move((*batch)[i]), outcomes[i], now);
    for (const pending& p : *batch) {
      p.queue->together = 0;
      p.queue->last_settled = now;
    }
    park_next();
    check_drained();
    schedule_burst_check();
  });
}

void tracker::on_settled(pending&& p, const settle_outcome& outcome, loop::clock::time_point now) {
  const delivery_token token = p.plan.what.token;
  --settling_;
  const std::uint32_t held = p.queue->held--;
  if (!p.last) {
    const auto found = active_.find(token);
    if (found == active_.end()) return;
    active& a = found->second;
    const bool part = !p.plan.what.publish.empty();
    if (outcome.refused && !a.lost) {
      give_up_publish(p.plan, *outcome.refused, outcome.why, returner_);
      settle(std::move(p));
      return;
    }
    if (outcome.status == settle_status::failed) {
      log_.log(LEVERET_ERROR, part ? "split_failed" : "results_not_stored", a.running->what().msg.id,
               outcome.why + (part ? "; its jobs that were started here run again" : "; tried again"));
      if (!part && !p.plan.what.notices.empty() && !a.lost) {
        settle_again(std::move(p));
        return;
      }
      // If this were repeated, jobs that are already elsewhere would be published twice.
      a.doubtful = a.doubtful || part;
      a.recorded.clear();
      if (!part) {
        std::move(p.plan.what.results.begin(), p.plan.what.results.end(), std::back_inserter(a.unstored));
      }
    } else if (part && outcome.status == settle_status::settled) {
      if (!is_notice_queue(p.queue->name)) counts_ += p.plan.counts;
      if (measures* const m = settings_.settling.measured) m->count(p.plan, p.queue->name, loop_.wall());
      last_retry_due_ = std::max(last_retry_due_, p.plan.last_retry_due);
      log_dead(p.plan);
      log_again(p.plan);
    }
    --a.flushing;
    if (a.ended) on_ended(std::shared_ptr<work>(a.running));
    return;
  }
  if (outcome.refused && lost_.count(token) == 0) {
    give_up_publish(p.plan, *outcome.refused, outcome.why, returner_);
    settle(std::move(p));
    return;
  }
  if (outcome.status == settle_status::failed && lost_.count(token) == 0) {
    // The effects are done and only their record is missing, so trying again is better than running the jobs again.
    log_.log(LEVERET_ERROR, "settle_failed", p.message_id, outcome.why + "; tried again");
    settle_again(std::move(p));
    return;
  }
  lost_.erase(token);
  parking_ -= p.parks;
  if (!permits_.empty()) permits_.erase(token);
  if (outcome.status != settle_status::settled) {
    log_.log(LEVERET_WARNING, "settle_fenced", p.message_id,
             outcome.why.empty() ? "this worker no longer holds the message; its jobs may run again" : outcome.why);
    return;
  }
  faults::hit(faults::point::after_settle);
  last_settled_ = now;
  if (!is_notice_queue(p.queue->name)) counts_ += p.plan.counts;
  if (measures* const m = settings_.settling.measured) m->count(p.plan, p.queue->name, loop_.wall());
  last_retry_due_ = std::max(last_retry_due_, p.plan.last_retry_due);
  log_dead(p.plan);
  log_again(p.plan);
  if (!p.message_id.empty()) settled_ids_.add(p.message_id, p.same);
  if (!survived_.empty()) survived_.erase(p.message_id);
  if (p.lines == 0 || p.queue->suspects || p.queue->ordered || p.queue->subscription == 0) return;
  // One transaction settles many messages, so each gets its share of the time since the previous one.
  const loop::clock::duration took = (now - std::max(p.since, p.queue->last_settled)) / p.queue->together;
  if (p.queue->size.settled(held, took) && !p.queue->throttled) resize(*p.queue);
}

void tracker::settle_again(pending&& p) {
  ++settling_;
  auto again = std::make_shared<pending>(std::move(p));
  loop_.after(settings_.settle_retry, [this, again] {
    --settling_;
    settle(std::move(*again));
  });
}

void tracker::log_again(const planned& plan) {
  constexpr std::size_t kMaxLogged = 20;  // a batch may have ten thousand failures
  for (std::size_t i = 0; i < plan.again.size() && i < kMaxLogged; ++i) {
    const failed_line& line = plan.again[i];
    if (line.fate == line_fate::put_back) {
      log_.log(LEVERET_INFO, "job_returned", line.id,
               line.error + ": it goes back to the queue, for a worker that knows it");
      continue;
    }
    const std::int64_t tenths = (line.delay.count() + 50) / 100;
    const std::string next = line.next_retry_count == 0  // the attempt does not count as a failure
                                 ? "the next attempt"
                                 : "attempt " + std::to_string(line.next_retry_count) + " failed, the next one";
    log_.log(
        LEVERET_INFO, "job_retried", line.id,
        next + " begins in " + std::to_string(tenths / 10) + "." + std::to_string(tenths % 10) + " s: " + line.error);
  }
}

void tracker::log_dead(const planned& plan) {
  constexpr std::size_t kMaxLines = 20;  // a batch of ten thousand invalid lines is one event
  for (std::size_t i = 0; i < plan.dead.size() && i < kMaxLines; ++i) {
    const failed_line& line = plan.dead[i];
    log_.log(LEVERET_WARNING, "job_dead", line.id, line.reason.empty() ? line.error : line.reason + ": " + line.error);
  }
  if (plan.dead.size() > kMaxLines) {
    log_.log(LEVERET_WARNING, "job_dead", {},
             "and " + std::to_string(plan.dead.size() - kMaxLines) + " more of the same message");
  }
}

void tracker::release(delivery_token token) {
  ++releasing_;
  permits_.erase(token);
  transport_.release({token}, [this](const maybe_failure& why) {
    --releasing_;
    if (why) log_.log(LEVERET_WARNING, "release_failed", {}, why->text);
    check_drained();
    schedule_burst_check();
  });
}

}  // namespace leveret::core
