#include "worker/limits/limited_jobs.hpp"

#include <algorithm>
#include <iterator>
#include <memory>
#include <string>
#include <utility>

#include "gates/turns.hpp"
#include "worker/intake/pauses.hpp"

namespace leveret::core {
namespace {

/// A rate's permit rests from the moment that the store hears of its job's start, so this lowers the rate a little.
constexpr std::chrono::milliseconds kReportStartsEvery{10};
/// While settlements park this many jobs, further deliveries wait. A job takes twenty times the memory as a message of
/// its own, and the settlements of running jobs wait behind these.
constexpr std::size_t kMaxParking = 2'000;

bool rests(const release_permit& permit) { return permit.rest.count() > 0; }

/// Whether this worker has the permit's limit or the job's task, so that jobs which it can run may wait for the permit.
bool is_wanted(const release_permit& permit) { return permit.most != 0; }

/// Takes the permits of limits from a job that no running worker is known to accept. It would keep them for minutes.
void give_up_limits(message& m) {
  std::optional<permits> held = permits_of(m);
  if (!m.rough_due || m.find_header(kHeaderUnknownSince) == nullptr || !held) return;
  m.queue = held->origin;
  remove_header(m.headers, kHeaderPermit);
  held->gates.resize(1);
  if (is_turn_gate(held->gates.front())) m.headers.push_back({kHeaderPermit, permits_text(*held)});
}

/// The gates whose permits a new message of the plan has under this ticket. Nullopt if there is no such message.
std::optional<std::vector<std::string>> passed_on(const settlement& s, const std::string& ticket) {
  for (const message& m : s.publish) {
    if (std::optional<permits> held = permits_of(m); held && held->ticket == ticket) return std::move(held->gates);
  }
  for (std::size_t i = 0; s.gates && i < s.gates->parked.size(); ++i) {
    std::optional<permits> held = permits_of(s.gates->parked[i].msg);
    if (!held || held->ticket != ticket) continue;
    if (s.gates->parked[i].until.permit() != nullptr) held->gates.pop_back();  // it waits for that one
    return std::move(held->gates);
  }
  return std::nullopt;
}

/// Where a job of this message waits for a permit, and goes when it has one. A job of low priority is not put behind
/// the others there, because it would keep its permit from them.
std::string queue_with_permit(const std::string& base, const message& m) {
  if (is_strict_queue(m.queue)) return strict_queue(base);
  return permit_queue(priority_of(origin_of(m)) == job_priority::high ? priority_queue(base, "high") : base);
}

/// The message with which the only job of a delivery waits or is retried. Null if there is none.
message* next_message(planned& plan) {
  std::vector<parked_message>& parked = plan.what.changed_gates().parked;
  if (plan.counts.parked + plan.counts.retried != 1 || parked.size() + plan.what.publish.size() != 1) return nullptr;
  return parked.empty() ? &plan.what.publish.front() : &parked.front().msg;
}

}  // namespace

maybe_failure limited_jobs::unsupported() const {
  const registered_task* const task = limits_.any();
  if (task == nullptr || c_.broker.gates() != nullptr) return std::nullopt;
  return keeps_no_gates(c_.broker.where(), "apply the limit of \"" + task->name + "\"");
}

void limited_jobs::note_permits(const delivery& d) {
  const std::optional<permits> held = permits_of(d.msg);
  if (!held) return;
  std::vector<release_permit>& returns = (permits_[d.token] = limits_.returns_of(d, *held, c_.returner)).all;
  if (std::none_of(returns.begin(), returns.end(), rests)) return;
  for (release_permit& permit : returns) {
    if (rests(permit)) permit.rest += c_.settings.longer_rest;
  }
  if (unreported_.empty()) c_.events.after(kReportStartsEvery, [this] { report_starts(); });
  const registered_task* const task = d.refused ? nullptr : limits_.task_of(d.msg, c_.returner);
  unreported_.push_back({d.token, task != nullptr && task->defers});
}

// Does not wait for the answer, because the job's settlement gives the permits back in any case. A job is reported
// one check after a thread has taken it, because its handler may begin a moment later, when it has Python's lock.
void limited_jobs::report_starts() {
  gate_changes started;
  std::vector<unreported_start> waiting;
  for (const auto& [token, defers, had_begun] : unreported_) {
    const auto running = held_.find(token);
    const auto held = permits_.find(token);
    if (running == held_.end() || held == permits_.end() || running->second.is_lost()) continue;
    const bool has_begun = running->second.running->is_in_handler(defers);
    if (!had_begun || !has_begun) {
      waiting.push_back({token, defers, has_begun});
    } else {
      std::copy_if(held->second.all.begin(), held->second.all.end(), std::back_inserter(started.permit_changes), rests);
    }
  }
  unreported_ = std::move(waiting);
  if (!unreported_.empty()) c_.events.after(kReportStartsEvery, [this] { report_starts(); });
  if (!started.permit_changes.empty() && c_.broker.gates() != nullptr) {
    c_.broker.gates()->change_gates(std::move(started), [](const gate_answer&, const maybe_failure&) {});
  }
}

void limited_jobs::return_permits(planned& plan) {
  if (permits_.empty()) return;
  const auto held = permits_.find(plan.what.token);
  if (held == permits_.end()) return;
  if (plan.unknown_task && std::any_of(held->second.all.begin(), held->second.all.end(), is_wanted)) {
    for (message& m : plan.what.publish) give_up_limits(m);
  }
  const permits& lasting = held->second.lasting;
  const std::optional<std::vector<std::string>> passed = passed_on(plan.what, lasting.ticket);
  message* const next = passed || lasting.gates.empty() ? nullptr : next_message(plan);
  if (next != nullptr) next->headers.push_back({kHeaderPermit, permits_text(lasting)});
  for (release_permit permit : held->second.all) {
    if (passed ? std::count(passed->begin(), passed->end(), permit.gate) > 0
               : next != nullptr && is_turn_gate(permit.gate))
      continue;
    const bool stays = next != nullptr && std::count(lasting.gates.begin(), lasting.gates.end(), permit.gate) > 0;
    if (!plan.began) permit.rest = {};
    note_rest(permit.rest - c_.settings.longer_rest);
    std::vector<permit_change>& changes = plan.what.changed_gates().permit_changes;
    if (stays) {
      changes.emplace_back(declare_limit{permit.gate, permit.most});
    } else {
      changes.emplace_back(std::move(permit));
    }
  }
}

bool limited_jobs::park(consumed_queue& queue, delivery& d) {
  if (limits_.any() == nullptr) return false;
  if (!queue.ordered && put_off(queue, d)) return true;
  queue.parks = limits_.must_wait(d.msg, c_.returner);
  if (queue.parks && queue.ordered) {
    queue.parks = false;
    if (!std::exchange(order_wins_logged_, true)) {
      c_.log.log(
          LEVERET_WARNING, "limit_not_applied", d.msg.id,
          "a job of a task with a limit has an ordering key, so it runs in its order and without the limit; send "
          "it without the key, or remove the limit");
    }
  }
  if (!queue.parks) return false;
  queue.peak = std::max(queue.peak, ++queue.held);
  to_park_.push_back({&queue, std::move(d), c_.events.now()});
  sharing_.unthrottle(queue);
  park_next();
  return true;
}

// The store gives no permit before the hold ends. The fact is for jobs that have one already.
void limited_jobs::share_holds(planned& plan) {
  const auto ignore = [](const maybe_failure&) {};
  for (const rate_hold& hold : std::exchange(plan.holds, {})) {
    const std::chrono::milliseconds time(hold.until - c_.events.wall());
    if (limits_.most_of(hold.gate) == 0 || !note_hold(hold)) continue;
    plan.what.changed_gates().permit_changes.emplace_back(hold_gate{hold.gate, limits_.most_of(hold.gate), time});
    note_rest(time);
    c_.broker.facts().set_facts({{hold_fact(hold.gate, hold.until), hold.gate}}, ignore);
    c_.events.after(time, [this, hold] { hear_of_hold(hold); });
  }
}

void limited_jobs::hear_of_hold(const rate_hold& hold) {
  if (hold.until > c_.events.wall()) {
    note_hold(hold);
  } else if (!c_.stopping) {
    c_.broker.facts().set_facts({{hold_fact(hold.gate, hold.until), std::nullopt}}, [](const maybe_failure&) {});
  }
}

bool limited_jobs::note_hold(const rate_hold& hold) {
  if (!holds_.hold(hold.gate, hold.until, c_.events.wall())) return false;
  c_.events.post([this] {
    std::vector<delivery_token> tokens;
    for (const auto& [token, a] : held_) {
      if (!a.starts_jobs() || a.running->started()) continue;
      if (limits_.held_until(a.running->what().msg, holds_, c_.returner) > c_.events.wall()) tokens.push_back(token);
    }
    std::sort(tokens.begin(), tokens.end());
    for (const delivery_token token : tokens) sharing_.give_back(token);
  });
  return true;
}

// The job keeps its place and the permit of the held rate. Its other permits would hold up jobs that lack this rate.
// Only with a permit until its end does it keep the earlier ones too: see next_permit.cpp.
bool limited_jobs::put_off(consumed_queue& queue, const delivery& d) {
  const unix_ms now = c_.events.wall();
  const unix_ms until = holds_.any(now) ? limits_.held_until(d.msg, holds_, c_.returner) : 0;
  if (until <= now) return false;
  std::optional<permits> held = permits_of(d.msg);
  const auto is_held = [&](const std::string& gate) { return holds_.end_of(gate) > now; };
  const bool has_permit = held && std::any_of(held->gates.begin(), held->gates.end(), is_held);
  // A job must not keep its line through a hold. So it first gets all its permits, or parks.
  const bool has_line = held && std::any_of(held->gates.begin(), held->gates.end(), is_line);
  if ((!has_permit || has_line) && limits_.must_wait(d.msg, c_.returner)) return false;
  planned plan = plan_return_as_new(d, now, c_.random, c_.returner);
  plan.began = false;
  if (has_permit) {
    std::vector<std::string>& gates = held->gates;
    while (!is_held(gates.back())) gates.pop_back();
    const auto first = std::find_if_not(gates.begin(), gates.end() - 1, is_turn_gate);
    if (!read_limit_name(*first).until_end) gates.erase(first, gates.end() - 1);
  }
  for (message& m : plan.what.publish) {
    m.due = until;
    for (header& h : m.headers) {
      if (has_permit && h.name == kHeaderPermit) h.value = permits_text(*held);
    }
  }
  if (until - now <= c_.settings.settling.retries.backoff_cap.count()) plan.last_retry_due = until;
  settler_.move_on(queue, d, std::move(plan));
  return true;
}

void limited_jobs::park_next() {
  while (!to_park_.empty() && (c_.stopping || (parking_ < kMaxParking && !announcing_))) {
    consumed_queue& queue = *to_park_.front().queue;
    const std::string name = queue_with_permit(queue.base_name(), to_park_.front().what.msg);
    if (!c_.stopping && !queues_.is_announced(name)) return announce(name);
    const limited_delivery next = std::move(to_park_.front());
    to_park_.pop_front();
    --queue.held;
    if (c_.stopping) {
      settler_.give_back(queue, next.what);
      continue;
    }
    queues_.consume_too(name);
    pending_settlement p;
    p.plan = limits_.plan_parking(next.what, name, c_.events.wall(), c_.random, c_.returner);
    for (const std::chrono::milliseconds span : p.plan.spans) note_rest(span);
    p.queue = &queue;
    p.message_id = next.what.msg.id;
    p.same = same_as(queue, next.what);
    p.lines = 1;  // so that the window grows as for quick jobs
    p.since = next.since;
    p.parks = p.plan.what.gates->parked.size();
    parking_ += p.parks;
    settler_.settle(std::move(p));
  }
}

bool limited_jobs::on_lost(delivery_token token) {
  permits_.erase(token);
  const auto is_it = [token](const limited_delivery& each) { return each.what.token == token; };
  const auto found = std::find_if(to_park_.begin(), to_park_.end(), is_it);
  if (found == to_park_.end()) return false;
  --found->queue->held;
  to_park_.erase(found);
  return true;
}

// A burst waits for a rate as long as it waits for a retry.
void limited_jobs::note_rest(std::chrono::milliseconds rest) {
  if (rest.count() <= 0 || rest > c_.settings.settling.retries.backoff_cap) return;
  rests_until_ = std::max(rests_until_, c_.events.wall() + rest.count());
}

void limited_jobs::find_rated(std::function<void(bool)> then) {
  struct search {
    std::function<void(bool)> then;
    std::size_t open = 1;
    bool found = false;
  };
  const auto all = std::make_shared<search>(search{std::move(then)});
  const auto answered = [all](const std::vector<queue_stats>& found, const maybe_failure&) {
    all->found = all->found || (!found.empty() && found.front().parked.value_or(0) > 0);
    if (--all->open == 0) all->then(all->found);
  };
  for (const auto& queue : queues_.all()) {
    if (c_.events.wall() >= rests_until_ + 1'000 || !is_permit_queue(queue->name) || queues_.is_paused(*queue))
      continue;
    ++all->open;
    c_.broker.stats(queue->name, answered);
  }
  answered({}, {});
}

void limited_jobs::forget(delivery_token token, std::size_t parks) {
  parking_ -= parks;
  if (!permits_.empty()) permits_.erase(token);
}

void limited_jobs::announce(const std::string& name) {
  announcing_ = true;
  const auto go_on = [this] {
    announcing_ = false;
    park_next();
  };
  queues_.announce(name, [this, go_on](const maybe_failure& why) {
    if (!why) return go_on();
    c_.log.log(LEVERET_ERROR, "settle_failed", {}, why->text + "; tried again");
    c_.events.after(c_.settings.settle_retry, go_on);
  });
}

}  // namespace leveret::core
