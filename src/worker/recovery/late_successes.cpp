#include "worker/recovery/late_successes.hpp"

#include <algorithm>
#include <string_view>

#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "gates/commands.hpp"
#include "gates/names.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

/// No worker is taken for dead sooner.
constexpr std::chrono::seconds kSlowSettlement{2};
/// Pauses double, so all of them together take about an hour.
constexpr std::chrono::minutes kLastPauseOfLooks{40};

std::string_view only_line(const message& m) { return m.data.view().substr(0, m.data.view().find('\n')); }

/// A replay and a later job with the same id have other lines. A worker that passes a job on adds its id.
bool is_crash_of(const browse_entry& dead, const message& m, line_returner& returner) {
  if (json::text_of(member_of(dead.record, "reason")) != kReasonCrashed) return false;
  const std::string line = read_dead_record(dead.record).line;
  return line == only_line(m) || line == returner.give_back(m, only_line(m), 0).text;
}

}  // namespace

bool late_successes::applies(const held_delivery& a) const {
  const work& w = *a.running;
  return starts_once(w.what().msg) && w.lines() == 1 && w.succeeded_lines() == 1 && a.hold != hold_state::given_up &&
         c_.broker.index() != nullptr;
}

void late_successes::keep(pending_settlement&& p, bool is_stored) {
  // If an answer was lost and the message is gone, a transport cannot tell who has settled it.
  if (is_stored && c_.events.now() - p.succeeded_at < kSlowSettlement) return;
  const message& m = *p.succeeded_once;
  const auto s = std::make_shared<success>();
  s->pending = std::move(p);
  s->job = c_.returner.identify(m, only_line(m), 0).id;
  s->is_stored = is_stored;
  if (!is_stored) {
    c_.log.log(LEVERET_WARNING, "settle_fenced", s->job,
               "the job has succeeded, but this worker no longer holds it; if it stays dead as crashed, do not replay "
               "it, but use leveret dead done");
  }
  kept_.push_back(s);
  look(s);
}

bool late_successes::resume(const consumed_queue& queue, const delivery& d) {
  const auto found = std::find_if(kept_.begin(), kept_.end(), [&](const success_ptr& s) {
    const message& m = *s->pending.succeeded_once;
    return !s->is_stored && s->pending.queue == &queue && m.id == d.msg.id && m.data.view() == d.msg.data.view();
  });
  if (found == kept_.end()) return false;
  pending_settlement p = std::exchange((*found)->pending, {});
  kept_.erase(found);
  c_.log.log(LEVERET_INFO, "delivery_resumed", d.msg.id, "it is back, and its job has succeeded here");
  p.plan.what.token = d.token;
  settler_.settle(std::move(p));
  return true;
}

void late_successes::look(const success_ptr& s) {
  ++calls_;
  c_.broker.index()->find_message({{s->job}, {s->pending.message_id}},
                                  [this, s](const found_messages& found, const maybe_failure& why) {
                                    why ? look_later(s, c_.settings.settle_retry) : on_found(s, found);
                                    end_call();
                                  });
}

void late_successes::look_later(const success_ptr& s, std::chrono::milliseconds pause) {
  c_.events.after(pause, [this, kept = std::weak_ptr<success>(s)] {
    const success_ptr again = kept.lock();
    if (again && c_.broker.how_it_is().state != health_state::closed) look(again);
  });
}

void late_successes::on_found(const success_ptr& s, const found_messages& found) {
  if (!s->pending.succeeded_once) return;
  const auto dead = std::find_if(found.dead.rbegin(), found.dead.rend(), [&](const browse_entry& each) {
    return is_crash_of(each, *s->pending.succeeded_once, c_.returner);
  });
  if (dead != found.dead.rend()) return mark_as_done(s, *dead);
  const bool may_die = !s->is_stored && (!c_.can.is_database || !found.messages.empty());
  s->pause *= 2;
  may_die && s->pause < kLastPauseOfLooks ? look_later(s, s->pause) : forget(s);
}

void late_successes::mark_as_done(const success_ptr& s, const browse_entry& dead) {
  settler_.add_notices(s->pending.plan);
  const settlement& what = s->pending.plan.what;
  dead_fate done;
  done.stays = false;
  if (!what.results.empty()) done.result = what.results.front();
  done.notices = what.notices;
  const auto decide = [done, record = dead.record](const browse_entry& each) {
    return each.record == record ? done : dead_fate();
  };
  ++calls_;
  c_.broker.dead().revise_dead(dead.queue, {dead.id}, decide, [this, s](auto removed, const maybe_failure& why) {
    if (why) {
      c_.log.log(LEVERET_ERROR, "settle_failed", s->job, why->text + "; tried again");
      look_later(s, c_.settings.settle_retry);
    } else {
      if (removed > 0 && s->pending.succeeded_once) store_rest(*s);
      forget(s);
    }
    end_call();
  });
}

// The death has released the job's key and its permits.
void late_successes::store_rest(const success& s) {
  c_.log.log(LEVERET_WARNING, "late_success", s.job,
             "it was dead as crashed, but has succeeded here; it is now marked as done, with its result");
  if (!s.is_stored) settler_.count(s.pending);
  const settlement& what = s.pending.plan.what;
  const auto call = [this] {
    ++calls_;
    return [this](const auto&...) { end_call(); };
  };
  if (!what.records.empty()) c_.broker.results()->keep_results(what.records, call());
  if (!what.gates || what.gates->finished.empty()) return;
  gate_changes steps;
  steps.sealed = what.gates->sealed;
  const bool may_have_successor = !is_unique_id(s.job.substr(0, s.job.rfind('/')));
  for (const std::string& gate : what.gates->finished) {
    if (!may_have_successor || gate != told_gate(s.job)) steps.finished.push_back(gate);
  }
  c_.broker.gates()->change_gates(std::move(steps), call());
}

void late_successes::forget(const success_ptr& s) {
  kept_.erase(std::remove(kept_.begin(), kept_.end(), s), kept_.end());
}

void late_successes::end_call() {
  --calls_;
  on_answered_();
}

}  // namespace leveret::core
