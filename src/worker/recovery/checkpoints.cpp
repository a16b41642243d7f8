#include "worker/recovery/checkpoints.hpp"

#include <algorithm>
#include <numeric>
#include <set>
#include <string>

#include "settling/job_records.hpp"
#include "settling/redelivery.hpp"
#include "worker/batches/batch_collector.hpp"
#include "worker/erased_arguments.hpp"

namespace leveret::core {
namespace {

/// A checkpoint writes the rest of its message again. Larger messages get them less often, so that this stays cheap.
constexpr std::size_t kBytesPerMillisecond = 100;

/// Whether storing a settlement twice does no harm.
bool is_repeatable(const settlement& s) {
  return s.publish.size() <= 1 && s.dead.empty() && (!s.gates || s.gates->parked.empty());
}

}  // namespace

void checkpoints::watch() {
  if (!std::exchange(ticking_, true)) c_.events.after(c_.settings.result_flush, [this] { tick(); });
}

void checkpoints::tick() {
  ticking_ = false;
  const loop::clock::time_point now = c_.events.now();
  for (auto& [token, a] : held_) {
    // A single job is stored together with its end, so that its key is free when the result is visible.
    if (a.is_lost() || a.running->lines() == 1) continue;
    watch();
    if (a.checkpoint == checkpoint_state::unanswered || a.ended) continue;
    if (now < a.checkpoint_due || !a.running->started()) continue;
    const bool is_first_look = a.checkpoint_due == loop::clock::time_point();
    const std::chrono::milliseconds by_size(is_first_look ? 0
                                                          : a.running->what().msg.data.size() / kBytesPerMillisecond);
    const std::chrono::milliseconds longest = c_.settings.checkpoint_every;
    a.checkpoint_due = now + (a.running->wants_results() ? std::min(by_size, longest) : longest);
    if (!is_first_look) make(a);
  }
}

bool checkpoints::make(held_delivery& a) {
  if (a.is_lost() || a.checkpoint == checkpoint_state::doubtful) return false;
  if (can_drop_lines(a)) return settle_ended(a, false);
  if (!a.running->wants_results()) return false;
  planned plan = plan_results(*a.running, c_.events.wall(), c_.returner);
  if (plan.what.results.empty() && plan.ended.empty()) return false;
  begin(a, {std::move(plan), a.queue});
  return true;
}

// A foreign object or an invalid line cannot carry an id. In a smaller message it would get the result of another job.
bool checkpoints::can_drop_lines(held_delivery& a) {
  if (!c_.can.replaces_in_place && !c_.can.has_checkpoints) return false;
  if (!a.has_stable_ids) {
    const work& w = *a.running;
    bool all = true;
    for (std::uint32_t i = 0; all && i < w.lines() && (w.wants_results() || !c_.can.is_database); ++i) {
      static_cast<void>(c_.returner.identify(w.what().msg, w.line(i), i));
      const decoded_job* const job = c_.returner.identified();
      // An object that is wrapped only for its headers is still a foreign one in the broker's message.
      all = job != nullptr && !job->foreign && !(job->has_whole() && job->id.empty());
    }
    a.has_stable_ids = all;
  }
  return *a.has_stable_ids;
}

void checkpoints::split(held_delivery& a) {
  const std::shared_ptr<work> w = a.running;
  w->stop_starting();
  if (a.checkpoint != checkpoint_state::stored) return;
  if (w->unstarted().empty() || w->unstarted().size() == w->lines()) return;
  c_.log.log(LEVERET_INFO, "split_slow_message", w->what().msg.id,
             std::to_string(w->unstarted().size()) + " unstarted jobs of it go to other workers");
  if (!yield_unstarted(a, nullptr) && !w->unended().empty()) settle_ended(a, true);
}

// The message retains all other jobs, because their outcomes cannot be stored yet.
bool checkpoints::yield_unstarted(held_delivery& a, pending_settlement* failed) {
  work& w = *a.running;
  if (!settler_.is_yielded(*a.queue) || a.queue->ordered || w.unstarted().empty() || !can_drop_lines(a)) return false;
  const std::set<std::uint32_t> unstarted(w.unstarted().begin(), w.unstarted().end());
  std::vector<std::uint32_t> others;
  for (std::uint32_t line = 0; line < w.lines(); ++line) {
    if (unstarted.count(line) == 0) others.push_back(line);
  }
  pending_settlement p{plan_only_unstarted(w, jobs_per_part(a), c_.events.wall(), c_.random, c_.returner), a.queue,
                       w.what().msg.id};
  message rest = with_only(w.what().msg, others, c_.returner);
  charge_crashes(rest, crashes_of(w.what()) + 1);
  p.plan.what.publish.insert(p.plan.what.publish.begin(), std::move(rest));
  if (failed != nullptr) p.next = std::make_shared<pending_settlement>(std::move(*failed));
  a.checkpoint = checkpoint_state::unanswered;
  settler_.settle(std::move(p));
  return true;
}

bool checkpoints::settle_ended(held_delivery& a, bool gives_away) {
  work& w = *a.running;
  const message& m = w.what().msg;
  if (a.last_ends) return false;
  ended_lines ended = w.take_ended();
  std::vector<std::uint32_t> kept = ended.unended;
  if (!gives_away && !w.unstarted().empty()) {
    kept.insert(kept.end(), w.unstarted().begin(), w.unstarted().end());
    std::sort(kept.begin(), kept.end());
  }
  // A message cannot be empty. The last jobs have ended in this moment, and the last settlement follows.
  if (kept.empty()) {
    a.last_ends = std::move(ended);
    return false;
  }
  if (a.kept.empty()) {
    a.kept.resize(w.lines());
    std::iota(a.kept.begin(), a.kept.end(), 0U);
  }
  if (kept.size() == a.kept.size()) return false;

  pending_settlement p{plan_part(w, ended, c_.settings.settling, c_.events.wall(), c_.random, c_.returner,
                                 gives_away ? jobs_per_part(a) : 0, a.steps),
                       a.queue, m.id};
  if (a.has_waited) mark_as_waited(p.plan.what.publish, c_.events.wall());
  a.kept = std::move(kept);
  message rest = with_only(m, a.kept, c_.returner);
  // The rest returns to its queue only if this worker is lost, and then as a message without earlier returns.
  if (!c_.can.replaces_in_place) charge_crashes(rest, crashes_of(w.what()) + 1);
  p.plan.what.publish.insert(p.plan.what.publish.begin(), std::move(rest));
  begin(a, std::move(p));
  return true;
}

void checkpoints::begin(held_delivery& a, pending_settlement&& p) {
  add_records(p.plan.what, a);
  a.checkpoint = checkpoint_state::unanswered;
  settler_.settle(std::move(p));
}

void checkpoints::on_answer(pending_settlement&& p, const settle_outcome& outcome) {
  const auto found = held_.find(p.plan.what.token);
  if (found == held_.end()) return;
  held_delivery& a = found->second;
  const std::shared_ptr<work> w = a.running;
  if (outcome.refused && !a.is_lost()) {
    give_up_publish(p.plan, *outcome.refused, outcome.why, c_.returner);
    return settler_.settle(std::move(p));
  }
  if (outcome.status == settle_status::failed && !a.is_lost()) {
    // Only a database cannot tell a repeated settlement from a new one.
    const bool again = (!c_.can.is_database && can_drop_lines(a)) || is_repeatable(p.plan.what);
    c_.log.log(LEVERET_ERROR, again ? "results_not_stored" : "split_failed", w->what().msg.id,
               outcome.why + (again ? "; tried again" : "; its jobs that were started here run again"));
    if (again && yield_unstarted(a, &p)) return;
    if (again) return settler_.settle_again(std::move(p));
  }
  if (outcome.status == settle_status::settled) {
    settler_.count(p);
    if (p.next) return settler_.settle_again(std::move(*p.next));
    a.checkpoint = checkpoint_state::stored;
  } else {
    a.checkpoint = checkpoint_state::doubtful;
    w->stop_starting();
  }
  if (a.ended) return on_ended_(w);
  if (!a.is_lost() && !a.queue->ordered && (a.is_shared() || c_.stopping)) split(a);
}

void checkpoints::add_records(settlement& s, held_delivery& a) {
  const work& w = *a.running;
  if (!a.reported.empty()) {
    const std::vector<std::uint32_t> running = s.final ? std::vector<std::uint32_t>() : w.running_lines(w.lines());
    for (const std::uint32_t line : std::exchange(a.reported, {})) {
      if (std::find(running.begin(), running.end(), line) != running.end()) {
        a.reported.insert(line);
      } else {
        record_left(c_.broker, with_only(w.what().msg, {line}, c_.returner), c_.events.wall() + 1, c_.returner);
      }
    }
  }
  if (w.what().msg.reply.empty()) return;
  if (!c_.keeps_records) return s.records.clear();
  const unix_ms now = c_.events.wall();
  record_ends(s, w, a.recorded, c_.settings.worker, now, c_.returner);
  record_moves(s, w.what().msg, !c_.can.is_database, now, c_.returner);
  drop_erased_arguments(c_, s.records, &w);
}

std::uint32_t checkpoints::jobs_per_part(const held_delivery& a) const {
  // Only one message can take the delivery's place in front of a backlog.
  if (c_.can.replaces_in_place && a.unstarted != unstarted_jobs::republished) return kOnePart;
  const std::uint64_t running = a.running->unended().size();
  const std::uint64_t ran = a.running->lines() - a.running->unstarted().size() - running;
  // What one thread runs at a time: a job, a call of a batch task, or some coroutines.
  const std::uint64_t unit = std::max<std::uint64_t>(running / c_.handlers.handler_threads(), 1);
  const auto elapsed = std::max<std::int64_t>(1, (c_.events.now() - a.since) / std::chrono::milliseconds(1));
  const std::uint64_t part =
      ran * static_cast<std::uint64_t>(c_.patience.count()) / static_cast<std::uint64_t>(elapsed);
  return static_cast<std::uint32_t>(std::clamp<std::uint64_t>(part - part % unit, unit, UINT32_MAX));
}

}  // namespace leveret::core
