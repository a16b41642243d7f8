#include "worker/intake/sharing.hpp"

#include <algorithm>
#include <chrono>
#include <utility>
#include <vector>

#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "worker/intake/ready_queues.hpp"
#include "worker/reporting/worker_report.hpp"

namespace leveret::core {
namespace {

/// A thread waits for the broker between two jobs only if a job takes as long as this many round trips.
constexpr int kRoundTripsInSlowJob = 20;
/// A thread that is free at so many checks in a row is not just between two jobs.
constexpr std::uint32_t kStarvedChecks = 3;

/// Whether jobs must wait in the worker, however slow they are: see `sharing::throttle`.
bool needs_waiting_jobs(const consumed_queue& queue) { return queue.rivals || queue.parks || queue.collects != 0; }

/// A broker that pushes messages does not count a worker that takes no more messages, or pulls them.
bool has_other_workers(const tracker_context& c, const consumed_queue& queue, const queue_stats& found) {
  return queue.pulled || found.consumers.value_or(1) > (c.can.pushes_messages && queue.throttled ? 0u : 1u);
}

/// The deliveries of a broker that pushes them are lost with it. So all that such a worker still holds is from a store.
bool has_only_store(const tracker_context& c) {
  if (!c.can.pushes_messages) return false;
  const health is = c.broker.how_it_is();
  return is.state == health_state::connecting && !is.is_of_store;
}

}  // namespace

// The threads of this message are free, unless others of its messages wait for them. Messages of other priorities
// always wait, so they do not count.
void sharing::on_ended(consumed_queue& queue, const work& w) {
  // A message of many jobs is slow even if its jobs are quick.
  if (w.lines() > 1 && w.succeeded_lines() > c_.handlers.threads()) allow_prefetch(queue, c_.events.now());
  if (throttled_ > 0 && w.unstarted().size() < w.lines() && (held_.size() < c_.handlers.threads() || queue.rivals)) {
    unthrottle_all();
  }
}

void sharing::on_settled(consumed_queue& queue, std::uint32_t held, loop::clock::time_point since,
                         loop::clock::time_point now) {
  if (queue.suspects || queue.ordered || queue.subscription == 0) return;
  // One transaction settles many messages, so each gets its share of the time since the previous one.
  const loop::clock::duration took = (now - std::max(since, queue.last_settled)) / queue.together;
  if (queue.size.settled(held, took) && !queue.throttled) queues_.resize(queue);
  if (!c_.can.remote) return;
  // The first is too long if the message has waited for a thread, and the second if threads were idle.
  const auto job =
      std::min<std::chrono::duration<double>>(now - since, queue.size.interval() * c_.handlers.handler_threads());
  if (job < c_.patience || needs_waiting_jobs(queue)) {
    allow_prefetch(queue, now);
  } else if (!queue.on_demand && now >= queue.prefetch_until && !c_.stopping) {
    limit_prefetch(queue, job);
  }
}

void sharing::allow_prefetch(consumed_queue& queue, loop::clock::time_point now) const {
  queue.on_demand = false;
  queue.prefetch_until = now + c_.settings.long_job;
}

void sharing::limit_prefetch(consumed_queue& queue, std::chrono::duration<double> job) {
  const loop::clock::time_point asked = c_.events.now();
  allow_prefetch(queue, asked);
  c_.broker.glance(queue.name, [this, &queue, job, asked, until = queue.prefetch_until](
                                   const std::vector<queue_stats>& found, const maybe_failure& why) {
    if (c_.stopping || why || found.empty()) return;
    round_trip_ = std::min(round_trip_, c_.events.now() - asked);
    const bool still_slow = queue.prefetch_until == until;
    if (!still_slow || !has_other_workers(c_, queue, found.front())) return;
    queue.on_demand = job >= kRoundTripsInSlowJob * round_trip_;
    const std::uint32_t threads = c_.handlers.threads();
    if (c_.can.pushes_messages) {
      queue.most = std::min(queue.most, queue.on_demand ? threads : 2 * threads);
    } else if (queue.on_demand) {
      static_cast<void>(queue.size.too_many(std::min(queue.size.size(), threads)));
    }
    queues_.resize(queue);
  });
}

// Its jobs are probably slow too, and all other workers may be idle until it is split.
void sharing::watch_batch(const consumed_queue& queue, delivery_token token) {
  if (!queue.on_demand) return;
  c_.events.after(c_.settings.patience, [this, token] {
    const auto found = held_.find(token);
    if (c_.stopping || found == held_.end() || !found->second.starts_jobs()) return;
    const work& w = *found->second.running;
    if (w.started() && w.has_unstarted() && w.unended().size() == w.lines()) offer(*found->second.queue, false);
  });
}

void sharing::on_unclean_end(consumed_queue& queue) {
  if (queue.uncounted == c_.settings.most.messages + std::uint64_t{1}) {
    c_.log.log(LEVERET_WARNING, "jobs_may_repeat", {},
               "RabbitMQ delivers many messages of \"" + queue.name +
                   "\" again; after its crash a classic queue also repeats finished jobs, so prefer a quorum queue");
  }
  if (queue.all_seem_returned(c_.settings.most.messages)) return;
  if (queue.size.unclean() && !queue.suspects && !queue.ordered) queues_.resize(queue);
}

void sharing::unthrottle(consumed_queue& queue) {
  if (!std::exchange(queue.throttled, false)) return;
  --throttled_;
  queues_.resize(queue);
}

void sharing::watch_threads() {
  if (std::exchange(threads_timer_, true)) return;
  c_.events.after(c_.patience, [this] { tick_threads(); });
}

void sharing::tick_threads() {
  threads_timer_ = false;
  if (c_.stopping) return;
  const bool free = c_.handlers.has_free_thread();
  const std::uint64_t ran = free ? 0 : running_now();
  const bool busy = !free && !held_.empty();
  const bool stuck = busy && std::exchange(ran_, ran) == ran;
  const loop::clock::time_point now = c_.events.now();
  if (!stuck) moved_ = now;
  if (free || held_.empty()) unthrottle_all();
  // A thread may become free without an event: in the middle of a message, when it stops waiting for a key, or when its
  // process has started.
  bool again = !free;
  for (const auto& queue : queues_.all()) {
    if (queue->ordered || queue->subscription == 0) continue;
    if (!free) limit_start_once(*queue, stuck);
    if (stuck) {
      c_.can.pushes_messages ? widen(*queue) : throttle(*queue);
    } else if (adapt(*queue, free)) {
      again = true;
    }
    if (busy) return_surplus(*queue);
    queue->peak = queue->held;
  }
  std::unordered_set<const consumed_queue*> served;
  bool threads_go_on = false;  // they have jobs to start that are not here for a turn
  for (const auto& [token, a] : held_) {
    if (!a.starts_jobs() || !a.running->has_unstarted()) continue;
    served.insert(a.queue);
    threads_go_on = threads_go_on || a.unstarted != unstarted_jobs::wait_for_turn || a.running->started();
  }
  waiting_queues waiting;
  for (const auto& [token, a] : held_) {
    if (is_overdue(a) && a.queue->ordered && c_.can.pushes_messages) {
      leave_ordered();
    } else if (is_overdue(a)) {
      waiting[a.queue] = true;
    }
    if (!a.starts_jobs() || a.queue->ordered || !a.running->has_unstarted()) continue;
    again = true;
    // A free thread reads a large message before it starts the job. The next worker would need as long.
    if (free && a.queue->large && now - a.since < c_.settings.most_waiting) continue;
    // If the queue is throttled, messages that have just arrived are returned too.
    if (now - a.since < c_.patience && !a.queue->throttled) continue;
    if (a.unstarted == unstarted_jobs::wait_for_turn && threads_go_on && !a.running->started()) continue;
    waiting.emplace(a.queue, false);
    if (a.running->started()) a.queue->next_offer = {};  // its rest may be work for many workers
  }
  offer_some(waiting);
  if (busy && !stuck && !served.empty()) give_turns(served);
  if (again) watch_threads();
}

bool sharing::is_overdue(const held_delivery& a) const {
  const loop::clock::time_point now = c_.events.now();
  if (!a.starts_jobs()) return false;
  const work& w = *a.running;
  if (a.queue->ordered) {
    if (now - moved_ < c_.settings.long_job || !w.has_unstarted() || !w.running_lines(1).empty()) return false;
    // It returns as it is stored, so no finished job may be in it.
    return !w.started() || (a.checkpoint == checkpoint_state::stored && a.kept.size() == w.unended().size());
  }
  const std::chrono::milliseconds limit = c_.can.delivery_timeout ? c_.settings.most_waiting : c_.settings.long_job;
  if (now - a.since < limit) return false;
  if (w.has_unstarted()) return c_.can.delivery_timeout || now - moved_ >= limit;
  return a.collected && now - a.since >= a.batch_wait && now - moved_ >= limit &&
         w.unended().size() > w.running_lines(w.lines()).size();
}

// The broker chooses the next consumer, and counts each return. Without a free worker the messages stay, because they
// get the next thread here, and might go from one busy worker to the next.
void sharing::leave_ordered() {
  if (c_.events.now() < next_reports_) return;
  next_reports_ = loop::clock::time_point::max();
  c_.broker.control().known(kReportWorker, "", [this](const std::vector<report>& workers, const maybe_failure&) {
    next_reports_ = c_.events.now() + c_.settings.ask_again;
    std::set<std::string> served;
    for (const report& each : workers) served.merge(queues_served_if(each.body, kHasFreeThread));
    for (const auto& queue : queues_.all()) {
      if (c_.stopping || !queue->ordered) continue;
      if (served.count(all_ordered(unordered_queue(queue->name))) != 0) share(*queue, false);
    }
  });
}

std::vector<delivery_token> sharing::waiting_in(const consumed_queue& queue) const {
  std::vector<delivery_token> tokens;
  for (const auto& [token, a] : held_) {
    if (a.queue != &queue || !a.starts_jobs()) continue;
    if ((!queue.ordered && a.running->has_unstarted()) || is_overdue(a)) tokens.push_back(token);
  }
  // RabbitMQ puts each released message in front.
  std::sort(tokens.rbegin(), tokens.rend());
  return tokens;
}

// The jobs have become slower since these messages were taken. The window stays full, so they do not come back here.
void sharing::return_surplus(consumed_queue& queue) {
  if (c_.can.pushes_messages || queue.held == 0) return;
  // A thread that was free while quick jobs were settled has widened the window, as if they ran without a thread.
  // And a worker with coroutines begins with room for all of them.
  const std::uint32_t threads = c_.handlers.handler_threads();
  if (queue.size.size() > threads) {
    std::uint32_t running = 0;
    bool has_waited = false;
    for (const auto& [token, a] : held_) {
      if (a.queue != &queue || !a.starts_jobs() || a.collected) continue;
      running += a.running->started() ? 1u : 0u;
      has_waited = has_waited || (!a.running->started() && c_.events.now() - a.since >= c_.settings.long_job);
    }
    if (has_waited && queue.size.too_many(std::max(running, threads))) queues_.resize(queue);
  }
  const std::uint32_t window =
      queue.throttled ? std::max(queue.size.size() + threads, queue.collects) : queues_.window_of(queue).messages;
  if (queue.held <= window) return;
  const std::vector<delivery_token> tokens = waiting_in(queue);
  for (std::size_t i = 0; i + window < tokens.size(); ++i) {
    const held_delivery& a = held_.at(tokens[i]);
    if (c_.events.now() - a.since >= c_.settings.long_job && !a.running->started())
      give_back_unstarted_(tokens[i], false);
  }
}

// A job that stayed here would get the next free thread, whatever its priority.
void sharing::return_all(const consumed_queue& overdue, bool republish) {
  if (intake_ == intake::open) intake_ = intake::closed;
  for (const auto& queue : queues_.all()) {
    if (queue->suspects || queue->subscription == 0) continue;
    if (!std::exchange(queue->throttled, true)) ++throttled_;
    queues_.resize(*queue);
    if (!queue->ordered) share(*queue, republish && queue.get() == &overdue);
  }
  watch_threads();
}

std::uint64_t sharing::running_now() const {
  std::uint64_t all = 0;
  for (const auto& [token, a] : held_) {
    for (const std::uint32_t line : a.running->running_lines(c_.handlers.threads())) {
      all += (token << 20 | line) * 0x9E3779B97F4A7C15u;
    }
  }
  return all;
}

// Gives up the unused part of the window, so that idle workers get the next messages. Not if the broker pushes
// messages: it distributes them itself, and each new window would need a new consumer.
bool sharing::adapt(consumed_queue& queue, bool free) {
  if (queue.suspects || queue.throttled) return false;
  const std::uint32_t room = std::min(queue.most, queue.size.size());
  const bool starved = free && queue.held >= room;
  queue.starved_checks = starved ? queue.starved_checks + 1 : 0;
  if (queue.starved_checks >= kStarvedChecks || needs_waiting_jobs(queue)) allow_prefetch(queue, c_.events.now());
  if (queue.on_demand) {
    if (room >= c_.handlers.threads()) return starved;
    if (starved) queue.on_demand = false;  // until the next job ends, because the window may grow too far
  }
  bool changed = false;
  const std::uint32_t pace = queue.size.pace();
  if (c_.can.pushes_messages && ((free && queue.held >= queue.most) || pace / 2 >= queue.most)) {
    const std::uint32_t most = std::min(std::max(2 * queue.most, pace), c_.settings.most.messages);
    changed = std::exchange(queue.most, most) != most;
  }
  if (free && queue.held >= queue.size.size()) {
    changed = queue.size.too_few() || changed;
  } else if (!c_.can.pushes_messages) {
    changed = queue.size.unused(std::max(queue.peak, queue.held));
  }
  if (changed) queues_.resize(queue);
  return changed;
}

// After an unclean end, the window is smaller than the prefetch. The messages beyond it wait in the transport, and can
// go to a free worker only when they have come here.
void sharing::widen(consumed_queue& queue) {
  if (queue.suspects || queue.throttled || queue.held < queues_.window_of(queue).messages) return;
  if (queue.size.too_few()) queues_.resize(queue);
}

// Not for queues with different priorities: a thread that becomes free chooses among the jobs that are here.
// Not while jobs are parked: a job of another key may be behind them. Not while the next call of a batch task fills.
void sharing::throttle(consumed_queue& queue) {
  if (queue.throttled || queue.held >= queues_.window_of(queue).messages) return;
  if (needs_waiting_jobs(queue) || c_.events.now() < queue.turn_until) return;
  queue.throttled = true;
  ++throttled_;
  queues_.resize(queue);
}

std::vector<consumed_queue*> sharing::throttled_queues() const {
  std::vector<consumed_queue*> all;
  for (const auto& queue : queues_.all()) {
    if (queue->throttled) all.push_back(queue.get());
  }
  // The free thread takes the message that comes first.
  std::stable_sort(all.begin(), all.end(),
                   [](const auto* one, const auto* other) { return one->last_settled < other->last_settled; });
  return all;
}

void sharing::unthrottle_all() {
  if (intake_ == intake::closed) open_by_priority();
  if (throttled_ == 0 || intake_ != intake::open) return;
  for (consumed_queue* const queue : throttled_queues()) unthrottle(*queue);
}

// The pool has no jobs to choose from, so the priority that it would choose gets a head start.
void sharing::open_by_priority() {
  intake_ = intake::opening;
  find_ready(c_, throttled_queues(), [this](const std::vector<consumed_queue*>& ready) {
    if (c_.stopping) return;
    if (ready.empty()) {
      intake_ = intake::open;
      unthrottle_all();
      return;
    }
    for (const job_priority priority : order_.now()) {
      const auto has_it = [priority](const consumed_queue* queue) { return queue->priority == priority; };
      if (std::none_of(ready.begin(), ready.end(), has_it)) continue;
      for (consumed_queue* const queue : throttled_queues()) {
        if (has_it(queue)) unthrottle(*queue);
      }
      order_.started();
      break;
    }
    c_.events.after(c_.patience, [this] {
      if (c_.stopping) return;
      intake_ = c_.handlers.has_free_thread() ? intake::closed : intake::open;
      unthrottle_all();
    });
  });
}

void sharing::give_turns(const std::unordered_set<const consumed_queue*>& served) {
  constexpr std::chrono::seconds kComesWithin{1};
  if (throttled_ == 0 || giving_turns_) return;
  std::vector<consumed_queue*> without;
  for (const auto& queue : queues_.all()) {
    if (queue->throttled && queue->subscription != 0 && served.count(queue.get()) == 0) without.push_back(queue.get());
  }
  giving_turns_ = true;
  find_ready(c_, std::move(without), [this, within = kComesWithin](const std::vector<consumed_queue*>& ready) {
    giving_turns_ = false;
    for (consumed_queue* const queue : ready) {
      if (c_.stopping || !std::exchange(queue->throttled, false)) continue;
      --throttled_;
      queue->turn_until = c_.events.now() + within;
      queues_.resize(*queue);
    }
  });
}

// Each offer is a question to the broker. If many queues wait, they take turns at asking.
void sharing::offer_some(const waiting_queues& waiting) {
  constexpr std::size_t kOffersAtOnce = 16;
  std::vector<consumed_queue*> queues;
  for (const auto& queue : queues_.all()) {
    const auto found = waiting.find(queue.get());
    if (found != waiting.end() && (found->second || c_.events.now() >= queue->next_offer))
      queues.push_back(queue.get());
  }
  if (queues.size() > kOffersAtOnce) {
    std::stable_sort(queues.begin(), queues.end(),
                     [](const auto* one, const auto* other) { return one->offered < other->offered; });
    queues.resize(kOffersAtOnce);
  }
  for (consumed_queue* const queue : queues) {
    queue->offered = c_.events.now();
    offer(*queue, waiting.at(queue));
  }
}

// A worker with room takes ready messages immediately. So if any are ready, no worker has room.
void sharing::offer(consumed_queue& queue, bool overdue) {
  if (has_only_store(c_)) return share(queue, false);  // it cannot ask who has room
  if (std::exchange(queue.offering, true)) return;
  c_.broker.glance(
      queue.name, [this, &queue, overdue](const std::vector<queue_stats>& found, const maybe_failure& why) {
        queue.offering = false;
        if (c_.stopping || why || found.empty()) return;
        const bool none_ready = found.front().ready == 0;
        const bool others = has_other_workers(c_, queue, found.front());
        if (!none_ready) queue.next_offer = queue.offered + 3 * c_.patience;
        const bool needs_choice = queue.rivals && !c_.can.pushes_messages && !queue.ordered && !queue.large;
        if (overdue && others && needs_choice) {
          return_all(queue, none_ready);
        } else if (overdue && (others || c_.can.delivery_timeout)) {
          share(queue, none_ready);
        } else if (others && none_ready) {
          share_if_none_waits(queue, 0);
        }
      });
}

// A worker with room takes ready messages of any priority. So if any are ready, no worker has room. A broker that
// pushes messages gives a job only to workers that take more, and the last one keeps it.
void sharing::share_if_none_waits(consumed_queue& queue, std::size_t next) {
  const auto& all = queues_.all();
  while (next < all.size() && (queues_.is_paused(*all[next]) || !queue.goes_before(*all[next]))) ++next;
  if (c_.can.pushes_messages || next >= all.size()) {
    share(queue, true);
    return;
  }
  queue.offering = true;
  c_.broker.glance(all[next]->name,
                   [this, &queue, next](const std::vector<queue_stats>& found, const maybe_failure& why) {
                     queue.offering = false;
                     if (c_.stopping || why || found.empty() || found.front().ready > 0) return;
                     share_if_none_waits(queue, next + 1);
                   });
}

void sharing::share(consumed_queue& queue, bool republish) {
  std::vector<delivery_token> tokens = waiting_in(queue);
  if (tokens.empty()) return;
  if (republish) std::reverse(tokens.begin(), tokens.end());
  std::uint32_t running = 0;
  for (const auto& [token, a] : held_) {
    if (a.queue != &queue || !a.starts_jobs() || !a.running->started()) continue;
    // The parts of a split message have work for one thread each.
    const std::size_t threads =
        republish && !a.collected ? a.running->running_lines(c_.handlers.handler_threads()).size() : 1;
    running += std::max(static_cast<std::uint32_t>(threads), 1u);
  }
  if (c_.can.pushes_messages) {
    queue.most = std::min(queue.most, std::max(running, 1u));
  } else {
    (void)queue.size.too_many(running);
  }
  if (!std::exchange(queue.throttled, true)) ++throttled_;
  watch_threads();
  queues_.resize(queue);
  c_.log.log(LEVERET_DEBUG, "messages_shared", {},
             std::to_string(tokens.size()) + " of " + queue.name + ", for workers that have a free thread");
  for (std::size_t i = 0; i < tokens.size(); ++i) {
    const delivery_token token = tokens[i];
    const held_delivery& a = held_.at(token);
    // Of many parts only the first keeps its place, so later messages would overtake the others. A message that has
    // just come is split all the same if it has more jobs than there are later messages, because the workers that are
    // free would otherwise get it one after another. So is one that was taken on demand: fewer messages than threads
    // can overtake it.
    const std::size_t later = republish ? tokens.size() - 1 - i : i;
    const bool is_old = c_.events.now() - a.since >= c_.settings.long_job;
    const bool stays_whole = c_.can.replaces_in_place && !(queue.on_demand && tokens.size() <= c_.handlers.threads()) &&
                             a.running->started() && later >= (is_old ? 1 : a.running->lines());
    queue.ordered ? a.running->stop_waiting() : give_back_unstarted_(token, republish && !stays_whole);
  }
}

// Jobs that may start only once are dead if they wait in a worker that is killed, unless a store has marked the ones
// that have begun. So none waits here without a store, and few with one, which may lose its marks. See docs/adr/0048.
void sharing::hear_of_start_once(consumed_queue& queue) {
  if (!c_.can.pushes_messages || (c_.can.replaces_in_place && c_.can.is_database)) return;
  if (!std::exchange(queue.start_once, true)) queue.size.forget_pace();
  queues_.start_pulling(queue);
  limit_start_once(queue, false);
}

// Publishes the waiting ones again if they are too many, and lowers the prefetch. `adapt` raises it if jobs are quick.
void sharing::limit_start_once(consumed_queue& queue, bool stuck) {
  if (!queue.start_once || queue.ordered || queue.suspects) return;
  if (queue.pulled) {
    if (stuck) give_back_start_once(queue);
    return;
  }
  const std::size_t threads = c_.handlers.threads();
  // The new consumer brings a message for each thread. That must not be too many, or they would go round forever.
  const std::size_t allowed = stuck ? threads : 2 * std::max<std::size_t>(threads, queue.size.pace());
  if (queue.held <= allowed) return;
  std::vector<delivery_token> waiting;
  std::size_t started = 0;  // may be more than the threads, because coroutines wait without one
  for (const auto& [token, a] : held_) {
    if (a.queue != &queue || !a.starts_jobs()) continue;
    if (a.running->started()) {
      ++started;
    } else if (starts_once(a.running->what().msg)) {
      waiting.push_back(token);
    }
  }
  if (waiting.size() <= std::max(allowed, stuck ? 0 : 2 * started)) return;
  queue.size.forget_pace();
  if (const std::uint32_t most = std::max(c_.handlers.threads() / queue.window_shares(), 1u); most < queue.most) {
    queue.most = most;
    queues_.resize(queue);
  }
  std::sort(waiting.begin(), waiting.end());
  // The first ones are about to start if threads are free.
  for (std::size_t i = stuck ? 0 : threads - std::min(threads, started); i < waiting.size(); ++i) {
    give_back_unstarted_(waiting[i], true);
  }
}

// These have come before the queue was pulled, or later than their threads could wait.
void sharing::give_back_start_once(const consumed_queue& queue) {
  std::vector<delivery_token> waiting;
  for (const auto& [token, a] : held_) {
    if (a.queue != &queue || !a.starts_jobs() || a.running->started()) continue;
    if (starts_once(a.running->what().msg) && c_.events.now() - a.since >= c_.patience) waiting.push_back(token);
  }
  std::sort(waiting.begin(), waiting.end());
  for (const delivery_token token : waiting) give_back_unstarted_(token, true);
}

}  // namespace leveret::core
