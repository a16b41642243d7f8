// Returns waiting messages if this worker's threads are busy while another worker may have a free one: docs/adr/0033.
//
// While the worker has messages, the loop checks the threads every `patience_`. If all of them still run the same jobs,
// the worker takes no more messages until one is free. For messages that have waited for that long, it asks the broker
// whether another worker has room, and returns them if there is one.
//
// A thread that goes on with the next job of a batch is never free. So whenever threads have gone on, the queues that
// take no messages get one for their turn, if no other worker has taken it.
#include <algorithm>
#include <utility>

#include "worker/tracker.hpp"

namespace leveret::core {

void tracker::watch_threads() {
  if (std::exchange(threads_timer_, true)) return;
  loop_.after(patience_, [this] { tick_threads(); });
}

void tracker::tick_threads() {
  threads_timer_ = false;
  if (stopping_) return;
  const bool free = pool_.has_free_thread();
  const std::uint64_t ran = free ? 0 : running_now();
  const bool busy = !free && !active_.empty();
  const bool stuck = busy && std::exchange(ran_, ran) == ran;
  if (free || active_.empty()) unthrottle();
  bool again = !free && !stuck;
  for (const auto& queue : queues_) {
    if (queue->ordered || queue->subscription == 0) continue;
    if (!free) limit_start_once(*queue, stuck);
    if (stuck) {
      throttle(*queue);
    } else if (adapt(*queue, free)) {
      again = true;
    }
    queue->peak = queue->held;
  }
  std::unordered_set<const consumed_queue*> served;
  bool threads_go_on = false;  // they have jobs to start that are not here for a turn
  for (const auto& [token, a] : active_) {
    // A thread may become free in the middle of a message, without an event.
    again = again || (stuck && a.running->lines() > 1);
    if (a.lost || a.shared || !a.running->has_unstarted()) continue;
    served.insert(a.queue);
    threads_go_on = threads_go_on || !a.for_turn || a.running->started();
  }
  const loop::clock::time_point now = loop_.now();
  waiting_queues waiting;
  for (const auto& [token, a] : active_) {
    if (a.lost || a.shared || a.queue->ordered || !a.running->has_unstarted()) continue;
    again = true;
    // If the queue is throttled, messages that have just arrived are returned too.
    if (now - a.since < patience_ && !a.queue->throttled) continue;
    const bool too_long = broker_.delivery_timeout && now - a.since >= settings_.most_waiting;
    if (a.for_turn && threads_go_on && !a.running->started() && !too_long) continue;
    loop::clock::time_point& since = waiting.emplace(a.queue, a.since).first->second;
    since = std::min(since, a.since);
  }
  offer_some(waiting);
  if (busy && !stuck && !served.empty()) give_turns(served);
  // The queue is throttled and no job runs, because the message whose end would unthrottle it was returned.
  if (again || (throttled_ > 0 && !stuck)) watch_threads();
}

std::uint64_t tracker::running_now() const {
  std::uint64_t all = 0;
  for (const auto& [token, a] : active_) {
    for (const std::uint32_t line : a.running->running_lines(pool_.threads())) {
      all += (token << 20 | line) * 0x9E3779B97F4A7C15u;
    }
  }
  return all;
}

// Gives up the unused part of the window, so that idle workers get the next messages. Not if the broker pushes
// messages: it distributes them itself, and each new window would need a new consumer.
bool tracker::adapt(consumed_queue& queue, bool free) {
  if (queue.suspects || queue.throttled) return false;
  bool changed = false;
  const std::uint32_t pace = queue.size.pace();
  if (broker_.pushes_messages && ((free && queue.held >= queue.most) || pace / 2 >= queue.most)) {
    const std::uint32_t most = std::min(std::max(2 * queue.most, pace), settings_.most.messages);
    changed = std::exchange(queue.most, most) != most;
  }
  if (free && queue.held >= queue.size.size()) {
    changed = queue.size.too_few() || changed;
  } else if (!broker_.pushes_messages) {
    changed = queue.size.unused(std::max(queue.peak, queue.held));
  }
  if (changed) resize(queue);
  return changed;
}

// Not if the broker pushes messages: those that it has already sent would wait unseen, so they come here and are
// returned. Not for queues with different priorities: a thread that becomes free chooses among the jobs that are here.
// Not while jobs are parked: a job of another key may be behind them.
void tracker::throttle(consumed_queue& queue) {
  if (broker_.pushes_messages || queue.throttled || queue.held >= window_of(queue).messages) return;
  if (has_rivals(queue) || queue.parks || loop_.now() < queue.turn_until) return;
  queue.throttled = true;
  ++throttled_;
  resize(queue);
}

void tracker::unthrottle() {
  if (throttled_ == 0) return;
  throttled_ = 0;
  std::vector<consumed_queue*> all;
  for (const auto& queue : queues_) {
    if (std::exchange(queue->throttled, false)) all.push_back(queue.get());
  }
  // The free thread takes the message that comes first.
  std::stable_sort(all.begin(), all.end(),
                   [](const auto* one, const auto* other) { return one->last_settled < other->last_settled; });
  for (const consumed_queue* const queue : all) resize(*queue);
}

void tracker::give_turns(const std::unordered_set<const consumed_queue*>& served) {
  constexpr std::chrono::seconds kComesWithin{1};
  if (throttled_ == 0 || giving_turns_) return;
  std::vector<consumed_queue*> without;
  for (const auto& queue : queues_) {
    if (queue->throttled && queue->subscription != 0 && served.count(queue.get()) == 0) without.push_back(queue.get());
  }
  giving_turns_ = true;
  find_ready(std::move(without), [this, within = kComesWithin](const std::vector<consumed_queue*>& ready) {
    giving_turns_ = false;
    for (consumed_queue* const queue : ready) {
      if (stopping_ || !std::exchange(queue->throttled, false)) continue;
      --throttled_;
      queue->turn_until = loop_.now() + within;
      resize(*queue);
    }
  });
}

// Each offer is a question to the broker. If many queues wait, they take turns at asking.
void tracker::offer_some(const waiting_queues& waiting) {
  constexpr std::size_t kOffersAtOnce = 16;
  std::vector<consumed_queue*> queues;
  for (const auto& queue : queues_) {
    if (waiting.count(queue.get()) != 0) queues.push_back(queue.get());
  }
  if (queues.size() > kOffersAtOnce) {
    std::stable_sort(queues.begin(), queues.end(),
                     [](const auto* one, const auto* other) { return one->offered < other->offered; });
    queues.resize(kOffersAtOnce);
  }
  for (consumed_queue* const queue : queues) {
    queue->offered = loop_.now();
    offer(*queue, queue->offered - waiting.at(queue));
  }
}

// A worker with room takes ready messages immediately. So if any are ready, no worker has room.
void tracker::offer(consumed_queue& queue, loop::clock::duration waited) {
  if (std::exchange(queue.offering, true)) return;
  transport_.glance(queue.name, [this, &queue, waited](const std::vector<queue_stats>& found,
                                                       const maybe_failure& why) {
    queue.offering = false;
    if (stopping_ || why || found.empty()) return;
    const bool none_ready = found.front().ready == 0;
    // A broker that pushes messages does not count a worker that takes no more messages.
    const bool others = found.front().consumers.value_or(1) > (broker_.pushes_messages && queue.throttled ? 0u : 1u);
    if (broker_.delivery_timeout && waited >= settings_.most_waiting) {
      share(queue, none_ready);
    } else if (others && none_ready) {
      share_if_none_waits(queue, 0);
    }
  });
}

bool tracker::goes_before(const consumed_queue& queue, const consumed_queue& other) noexcept {
  if (queue.priority >= other.priority || other.ordered || other.suspects) return false;
  // Workers with one queue of a family have all of them, but may not have this worker's other queues.
  const consumed_queue* const family = queue.shard_of == nullptr ? &queue : queue.shard_of;
  const bool first = queue.priority == job_priority::high && queue.shard_of == nullptr;
  return first || &other == family || other.shard_of == family;
}

// A worker with room takes ready messages of any priority. So if any are ready, no worker has room. A broker that
// pushes messages gives a job only to workers that take more, and the last one keeps it.
void tracker::share_if_none_waits(consumed_queue& queue, std::size_t next) {
  while (next < queues_.size() && (is_paused(*queues_[next]) || !goes_before(queue, *queues_[next]))) ++next;
  if (broker_.pushes_messages || next >= queues_.size()) {
    share(queue, true);
    return;
  }
  queue.offering = true;
  transport_.glance(queues_[next]->name,
                    [this, &queue, next](const std::vector<queue_stats>& found, const maybe_failure& why) {
                      queue.offering = false;
                      if (stopping_ || why || found.empty() || found.front().ready > 0) return;
                      share_if_none_waits(queue, next + 1);
                    });
}

void tracker::share(consumed_queue& queue, bool republish) {
  std::vector<delivery_token> tokens;
  std::uint32_t running = 0;
  for (const auto& [token, a] : active_) {
    if (a.queue != &queue || a.lost || a.shared) continue;
    if (a.running->started()) ++running;
    if (a.running->has_unstarted()) tokens.push_back(token);
  }
  if (tokens.empty()) return;
  // Starts with the last one, because RabbitMQ puts each released message in front.
  std::sort(tokens.rbegin(), tokens.rend());
  if (broker_.pushes_messages) {
    queue.most = std::min(queue.most, std::max(running, 1u));
  } else {
    (void)queue.size.too_many(running);
  }
  if (!std::exchange(queue.throttled, true)) ++throttled_;
  watch_threads();
  resize(queue);
  log_.log(LEVERET_DEBUG, "messages_shared", {},
           std::to_string(tokens.size()) + " of " + queue.name + ", for workers that have a free thread");
  for (const delivery_token token : tokens) give_back_unstarted(token, republish);
}

void tracker::give_back_unstarted(delivery_token token, bool republish) {
  active& a = active_.at(token);
  if (a.queue->ordered) {  // cannot be split
    a.running->wind_down();
    return;
  }
  a.shared = true;
  const delivery& what = a.running->what();
  // Never back to false: `note_begin` may have set it, and a release would keep that mark.
  a.republish |= broker_.release_counts_as_return &&
                 (republish || what.returns > 0 || survived_.count(what.msg.id) != 0 || starts_once(what.msg));
  if (broker_.release_counts_as_return && !a.republish) ++survived_[what.msg.id];  // this return is not a crash
  split(token);
}

// Returns the jobs that have not started to the queue for other workers, while the others continue.
void tracker::split(delivery_token token) {
  active& a = active_.at(token);
  const std::shared_ptr<work> w = a.running;
  w->stop_starting();
  const std::vector<std::uint32_t> running = w->unended();
  if (w->unstarted().empty() || w->unstarted().size() == w->lines()) return;
  log_.log(LEVERET_INFO, "split_slow_message", w->what().msg.id,
           std::to_string(w->unstarted().size()) + " unstarted jobs of it go to other workers");
  if (running.empty()) return;
  pending p;
  p.last = false;
  p.queue = a.queue;
  p.plan = plan_part(*w, running, settings_.settling, loop_.wall(), random_, returner_, jobs_per_part(a),
                     &steps_[w->what().msg.id]);
  // The rest of the message returns to its queue only if this worker is lost, and then as a message without earlier
  // returns.
  if (!broker_.replaces_in_place) charge_crashes(p.plan.what.publish.front(), crashes_of(w->what()) + 1);
  complete(p.plan.what, a, *w);
  ++a.flushing;
  settle(std::move(p));
}

std::uint32_t tracker::jobs_per_part(const active& a) const {
  const std::uint64_t ran = a.running->lines() - a.running->unstarted().size();
  const auto elapsed = std::max<std::int64_t>(1, (loop_.now() - a.since) / std::chrono::milliseconds(1));
  const std::uint64_t part = ran * static_cast<std::uint64_t>(patience_.count()) / static_cast<std::uint64_t>(elapsed);
  return static_cast<std::uint32_t>(std::clamp<std::uint64_t>(part, 1, UINT32_MAX));
}

}  // namespace leveret::core
