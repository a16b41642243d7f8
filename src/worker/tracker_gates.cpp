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

bool has_ticket(const message& m, const std::string& ticket) {
  const std::optional<permits> held = permits_of(m);
  return held && held->ticket == ticket;
}

bool rests(const returned_permit& permit) { return permit.rest.count() > 0; }

}  // namespace

void tracker::note_steps(const std::string& message_id, job_steps steps) {
  std::vector<job_steps>& all = steps_[message_id];
  all.push_back(std::move(steps));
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
  if (unreported_.empty()) loop_.after(kReportStartsEvery, [this] { report_starts(); });
  unreported_.push_back(d.token);
}

// Does not wait for the answer, because the job's settlement gives the permits back in any case.
void tracker::report_starts() {
  gate_changes started;
  std::vector<delivery_token> waiting;
  for (const delivery_token token : unreported_) {
    const auto running = active_.find(token);
    const auto held = permits_.find(token);
    if (running == active_.end() || held == permits_.end() || running->second.lost) continue;
    if (running->second.running->running_lines(1).empty()) {
      waiting.push_back(token);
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
    note_rest(permit.rest);
  }
}

bool tracker::park_limited(consumed_queue& queue, const delivery& d) {
  const std::string& family = queue.shard_of == nullptr ? queue.name : queue.shard_of->name;
  const std::string name = permit_queue(base_queue(unordered_queue(family)));
  std::optional<planned> plan = limits_.plan_parking(d, name, loop_.wall(), random_, returner_);
  if (!plan) return false;
  note_rest(plan->longest_rest);
  pending p;
  p.plan = std::move(*plan);
  p.queue = &queue;
  p.message_id = d.msg.id;
  p.same = same_as(queue, d.msg);
  p.lines = 1;  // so that the window grows as for quick jobs
  p.since = loop_.now();
  if (priorities_.count(name) == 0) {
    announce(name, std::move(p));
  } else {
    consume_permit_queue(name);
    settle(std::move(p));
  }
  return true;
}

// Workers find the queue by a fact, as they find those of priorities. So do workers that no longer declare the limit.
void tracker::announce(const std::string& name, pending&& p) {
  ++settling_;
  const auto waiting = std::make_shared<pending>(std::move(p));
  const auto done = [this, name, waiting](const maybe_failure& why) {
    if (why) {
      log_.log(LEVERET_ERROR, "settle_failed", waiting->message_id, why->text + "; tried again");
      loop_.after(settings_.settle_retry, [this, name, waiting] {
        --settling_;
        stopping_ ? release(waiting->plan.what.token) : announce(name, std::move(*waiting));
      });
      return;
    }
    --settling_;
    priorities_.insert(name);
    consume_permit_queue(name);
    settle(std::move(*waiting));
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
  if (rest.count() == 0 || rest > settings_.settling.retries.backoff_cap) return;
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
