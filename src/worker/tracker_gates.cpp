// The tracker's part in limits and steps: it parks limited jobs, gives back permits, and lets the gates of finished
// jobs expire. See docs/adr/0058-gates.md.
#include <algorithm>
#include <memory>
#include <string>
#include <utility>

#include "worker/tracker.hpp"

namespace leveret::core {
namespace {

/// A rate's permit rests from the moment that the store hears of its job's start, so this lowers the rate a little.
constexpr std::chrono::milliseconds kReportStartsEvery{10};
/// While settlements park this many jobs, further deliveries wait. A job takes twenty times the memory as a message of
/// its own, and the settlements of running jobs wait behind these.
constexpr std::size_t kMaxParking = 2'000;

bool has_ticket(const message& m, const std::string& ticket) {
  const std::optional<permits> held = permits_of(m);
  return held && held->ticket == ticket;
}

bool rests(const returned_permit& permit) { return permit.rest.count() > 0; }

}  // namespace

void tracker::note_steps(const std::string& message_id, job_steps steps) {
  // A handler that has lost its job may still go on.
  const auto has_it = [&message_id](const auto& each) { return each.second.running->what().msg.id == message_id; };
  if (std::any_of(active_.begin(), active_.end(), has_it)) steps_[message_id].push_back(std::move(steps));
}

std::vector<job_steps>* tracker::steps_of(const message& m) {
  if (steps_.empty()) return nullptr;
  const auto found = steps_.find(m.id);
  return found == steps_.end() ? nullptr : &found->second;
}

void tracker::note_permits(const delivery& d) {
  const std::optional<permits> held = permits_of(d.msg);
  if (!held) return;
  std::vector<returned_permit>& returns = permits_[d.token] = limits_.returns_of(d, *held, returner_);
  if (std::none_of(returns.begin(), returns.end(), rests)) return;
  for (returned_permit& permit : returns) {
    if (rests(permit)) permit.rest += settings_.longer_rest;
  }
  if (unreported_.empty()) loop_.after(kReportStartsEvery, [this] { report_starts(); });
  unreported_.emplace_back(d.token, false);
}

// Does not wait for the answer, because the job's settlement gives the permits back in any case. A job is reported
// one check after a thread has taken it, because its handler may begin a moment later, when it has Python's lock.
void tracker::report_starts() {
  gate_changes started;
  std::vector<std::pair<delivery_token, bool>> waiting;
  for (const auto& [token, taken] : unreported_) {
    const auto running = active_.find(token);
    const auto held = permits_.find(token);
    if (running == active_.end() || held == permits_.end() || running->second.lost) continue;
    if (!taken) {
      waiting.emplace_back(token, !running->second.running->running_lines(1).empty());
    } else {
      std::copy_if(held->second.begin(), held->second.end(), std::back_inserter(started.returned), rests);
    }
  }
  unreported_ = std::move(waiting);
  if (!unreported_.empty()) loop_.after(kReportStartsEvery, [this] { report_starts(); });
  if (!started.returned.empty()) {
    transport_.change_gates(std::move(started), [](const gate_answer&, const maybe_failure&) {});
  }
}

void tracker::return_permits(planned& plan) {
  const auto held = permits_.find(plan.what.token);
  if (held == permits_.end()) return;
  const std::string& ticket = held->second.front().ticket;
  const auto goes_on = [&ticket](const message& m) { return has_ticket(m, ticket); };
  const auto waits_on = [&ticket](const parked_message& p) { return p.ticket == ticket; };
  if (std::any_of(plan.what.publish.begin(), plan.what.publish.end(), goes_on)) return;
  gate_changes& gates = plan.what.changed_gates();
  if (std::any_of(gates.parked.begin(), gates.parked.end(), waits_on)) return;
  gates.returned = held->second;
  for (returned_permit& permit : gates.returned) {
    if (!plan.began) permit.rest = {};
    note_rest(permit.rest - settings_.longer_rest);
  }
}

bool tracker::park_limited(consumed_queue& queue, delivery& d) {
  queue.parks = limits_.must_wait(d.msg, returner_);
  if (queue.parks && queue.ordered) {
    queue.parks = false;
    if (!std::exchange(order_wins_logged_, true)) {
      log_.log(LEVERET_WARNING, "limit_not_applied", d.msg.id,
               "a job of a task with a limit has an ordering key, so it runs in its order and without the limit; send "
               "it without the key, or remove the limit");
    }
  }
  if (!queue.parks) return false;
  ++settling_;
  queue.peak = std::max(queue.peak, ++queue.held);
  to_park_.push_back({&queue, std::move(d), loop_.now()});
  if (std::exchange(queue.throttled, false)) {
    --throttled_;
    resize(queue);
  }
  park_next();
  return true;
}

void tracker::park_next() {
  while (!to_park_.empty() && (stopping_ || (parking_ < kMaxParking && !announcing_))) {
    consumed_queue& queue = *to_park_.front().queue;
    const std::string name = permit_queue(base_queue(queue.shard_of == nullptr ? queue.name : queue.shard_of->name));
    if (!stopping_ && priorities_.count(name) == 0) return announce(name);
    const limited_delivery next = std::move(to_park_.front());
    to_park_.pop_front();
    --settling_;
    --queue.held;
    if (stopping_) {
      give_back(queue, next.what);
      continue;
    }
    consume_permit_queue(name);
    pending p;
    p.plan = limits_.plan_parking(next.what, name, loop_.wall(), random_, returner_);
    for (const std::chrono::milliseconds span : p.plan.spans) note_rest(span);
    p.queue = &queue;
    p.message_id = next.what.msg.id;
    p.same = same_as(queue, next.what.msg);
    p.lines = 1;  // so that the window grows as for quick jobs
    p.since = next.since;
    p.parks = p.plan.what.gates->parked.size();
    parking_ += p.parks;
    settle(std::move(p));
  }
}

// A store next to the broker cannot fence it, so its jobs would be parked twice.
bool tracker::forget_to_park(delivery_token token) {
  const auto is_it = [token](const limited_delivery& each) { return each.what.token == token; };
  const auto found = std::find_if(to_park_.begin(), to_park_.end(), is_it);
  if (found == to_park_.end()) return false;
  --settling_;
  --found->queue->held;
  to_park_.erase(found);
  return true;
}

// Workers find the queue by a fact, as they find those of priorities. So do workers that no longer declare the limit.
void tracker::announce(const std::string& name) {
  announcing_ = true;
  const auto go_on = [this] {
    announcing_ = false;
    park_next();
  };
  const auto done = [this, name, go_on](const maybe_failure& why) {
    if (why) {
      log_.log(LEVERET_ERROR, "settle_failed", {}, why->text + "; tried again");
      loop_.after(settings_.settle_retry, go_on);
      return;
    }
    priorities_.insert(name);
    go_on();
  };
  transport_.declare(name, [this, name, done](const transport::declared&, const maybe_failure& why) {
    why ? done(why) : transport_.set_facts({fact{std::string(kPriorityFact) + name, "{}"}}, done);
  });
}

void tracker::consume_permit_queue(const std::string& name) {
  const auto is_it = [&name](const auto& each) { return each->name == name; };
  if (stopping_ || std::any_of(queues_.begin(), queues_.end(), is_it)) return;
  consumed_queue& queue = add_queue(name);
  if (!starting_) consume(queue);
}

// A burst waits for a rate as long as it waits for a retry.
void tracker::note_rest(std::chrono::milliseconds rest) {
  if (rest.count() <= 0 || rest > settings_.settling.retries.backoff_cap) return;
  rests_until_ = std::max(rests_until_, loop_.wall() + rest.count());
}

void tracker::find_rated(std::function<void(bool)> then) {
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
  for (const auto& queue : queues_) {
    if (loop_.wall() >= rests_until_ + 1'000 || !is_permit_queue(queue->name) || is_paused(*queue)) continue;
    ++all->open;
    transport_.stats(queue->name, answered);
  }
  answered({}, {});
}

}  // namespace leveret::core
