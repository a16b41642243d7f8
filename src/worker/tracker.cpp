#include "worker/tracker.hpp"

#include <algorithm>
#include <functional>
#include <optional>
#include <utility>

#include "base/faults.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "message/ordered.hpp"
#include "message/queue_names.hpp"
#include "worker/claimed_work.hpp"
#include "worker/ordered_work.hpp"

namespace leveret::core {

tracker::tracker(transport& t, loop& l, pool& p, tracker_settings settings, random_source random, log_sink& log,
                 std::atomic<bool>& stopping)
    : transport_(t),
      loop_(l),
      pool_(p),
      settings_(std::move(settings)),
      random_(std::move(random)),
      log_(log),
      stopping_flag_(stopping),
      broker_(t.get_capabilities()),
      patience_(broker_.remote ? settings_.remote_patience : settings_.patience),
      settled_ids_(settings_.deduplication) {}

std::vector<running_job> tracker::running(std::size_t most) {
  std::vector<delivery_token> tokens;
  tokens.reserve(active_.size());
  for (const auto& each : active_) tokens.push_back(each.first);
  std::sort(tokens.begin(), tokens.end());
  std::vector<running_job> jobs;
  for (const delivery_token token : tokens) {
    if (jobs.size() >= most) break;
    const active& a = active_.at(token);
    const unix_ms since =
        loop_.wall() - std::chrono::duration_cast<std::chrono::milliseconds>(loop_.now() - a.since).count();
    for (const std::uint32_t line : a.running->running_lines(most - jobs.size())) {
      jobs.push_back(reader_.read(a.running->what().msg.id, a.running->line(line), line));
      jobs.back().since = since;
    }
  }
  return jobs;
}

// ---- receiving ----

// Combines the queue without its shard, because a foreign exchange may send one message to several queues, and the
// text. The text does not count if the id was made for a single publication. Other programs may use the id for what the
// message is about.
std::size_t tracker::same_as(const consumed_queue& queue, const message& m) {
  const std::size_t where = std::hash<const void*>()(queue.shard_of == nullptr ? &queue : queue.shard_of);
  return is_unique_id(m.id) ? where : where ^ std::hash<std::string_view>()(m.data.view());
}

void tracker::on_delivery(consumed_queue& queue, delivery&& d) {
  faults::hit(faults::point::after_delivery);
  if (deliveries_++ == 0) first_delivery_ = loop_.now();
  if (stopping_) {
    starts_once(d.msg) ? give_back(queue, d) : release(d.token);
    return;
  }
  if (is_paused(queue)) {
    give_back(queue, d);
    return;
  }
  hear_of_ends(d, settings_.settling.ended_queue);
  // This comes first, because nothing in such a message can be trusted: neither its id and its counts nor its jobs. Its
  // id is not remembered either, because a valid message may have the same one.
  if (d.refused || has_too_many_lines(d.msg)) {
    note_permits(d);  // only the job's own message knows their ticket
    pending p;
    p.queue = &queue;
    p.plan = d.refused ? plan_refused(d, *d.refused, returner_) : plan_too_many_lines(d);
    log_.log(LEVERET_WARNING, "message_refused", d.msg.id, d.refused ? d.refused->text : "it has too many lines");
    settle(std::move(p));
    return;
  }
  const std::size_t same = same_as(queue, d.msg);
  if (settled_ids_.contains(d.msg.id, same)) {
    log_.log(LEVERET_INFO, "duplicate_message", d.msg.id, "its jobs have ended here already; acknowledged");
    note_permits(d);  // a copy may have got permits of its own
    pending p;
    p.plan.what.token = d.token;
    p.plan.began = false;
    p.queue = &queue;
    settle(std::move(p));
    return;
  }
  if (!d.msg.headers.empty()) {
    hear_of_shards(queue, d.msg);
    note_permits(d);
  }
  if (!starts_once(d.msg)) forgive(d);
  if (d.returns > 0 || (d.returns < 0 && d.redelivered)) unclean(queue);

  const redelivery_action action =
      on_return(d, queue.suspects, queue.isolate, settings_.max_crashes, broker_.replaces_in_place);
  if (action == redelivery_action::run) {
    if (limits_.any() != nullptr && park_limited(queue, d)) return;
    const bool once = starts_once(d.msg);
    run(queue, std::move(d));
    if (once) hear_of_start_once(queue);
    return;
  }
  pending p;
  p.queue = &queue;
  p.message_id = d.msg.id;
  p.same = same;
  // One suspects queue for all shards. Workers that learn of new shards do not declare queues, because RabbitMQ closes
  // the connection of a client that consumes a queue while another one declares it.
  const std::string base = queue.shard_of == nullptr ? base_queue(queue.name) : queue.shard_of->name;
  switch (action) {
    case redelivery_action::run:
      break;
    case redelivery_action::move_to_suspects:
      log_.log(LEVERET_WARNING, "moved_to_suspects", d.msg.id,
               "returned " + std::to_string(d.returns) + " times; goes on in " + suspects_queue(base));
      p.plan = plan_move(d, suspects_queue(base), false, loop_.wall(), random_, returner_);
      break;
    case redelivery_action::split_into_singles:
      log_.log(LEVERET_WARNING, "split_suspect", d.msg.id, "took its worker down again; its jobs go on one by one");
      p.plan = plan_move(d, suspects_queue(base), true, loop_.wall(), random_, returner_);
      break;
    case redelivery_action::dead_crashed:
      p.plan = plan_crashed(d, crashes_of(d), returner_);
      break;
  }
  settle(std::move(p));
}

bool tracker::runs_of(const consumed_queue& queue) const {
  return std::any_of(active_.begin(), active_.end(), [&](const auto& each) { return each.second.queue == &queue; });
}

void tracker::run_behind(consumed_queue& queue) {
  if (queue.behind.empty() || runs_of(queue)) return;
  delivery d = std::move(queue.behind.front());
  queue.behind.pop_front();
  stopping_ ? release(d.token) : run(queue, std::move(d));
}

void tracker::run(consumed_queue& queue, delivery&& d) {
  if (queue.ordered && runs_of(queue)) {
    queue.behind.push_back(std::move(d));
    return;
  }
  const delivery_token token = d.token;
  std::shared_ptr<work> w = start(queue, std::move(d));
  active& a = active_[token];
  a.running = std::move(w);
  a.queue = &queue;
  a.since = loop_.now();
  a.for_turn = a.since < std::exchange(queue.turn_until, {});
  // A return would count as its start.
  a.republish = broker_.release_counts_as_return && starts_once(a.running->what().msg);
  queue.peak = std::max(queue.peak, ++queue.held);
  if (a.running->wants_results() && a.running->lines() > 1 && !results_timer_) {
    results_timer_ = true;
    loop_.after(settings_.result_flush, [this] { tick_results(); });
  }
  watch_threads();
}

std::shared_ptr<work> tracker::start(consumed_queue& queue, delivery&& d) {
  const auto then = [this](const std::shared_ptr<work>& ended) { on_ended(ended); };
  if (const std::optional<claim> claimed = claim_of(d.msg); claimed && claimed->until != held_until::window) {
    if (!broker_.claims) {
      if (!std::exchange(keys_stay_logged_, true)) {
        log_.log(
            LEVERET_WARNING, "keys_stay", claimed->job,
            "a job that is unique until it starts or ends came from a sender with a store, and this worker has none: "
            "keys stay until their windows end; give the worker the sender's results= too");
      }
    } else if (claimed->until == held_until::start && split_lines(d.msg.data.view()).size() == 2) {
      const auto key = [this, token = d.token, key = claimed_key{claimed->key, claimed->job}](
                           const std::function<void(key_answer)>& let) { release_key(token, key, let); };
      return claimed_work::run(std::move(d), pool_, loop_, key, then);
    }
  }
  if (broker_.replaces_in_place && starts_once(d.msg) && split_lines(d.msg.data.view()).size() == 2) {
    const auto note = [this, token = d.token](const std::function<void(key_answer)>& go) { note_begin(token, go); };
    return claimed_work::run(std::move(d), pool_, loop_, note, then);
  }
  if (queue.ordered) return ordered_work::run(std::move(d), pool_, loop_, returner_, then);
  return pool_.run(std::move(d), then);
}

// Not with `settle`, because this does not settle the running jobs.
void tracker::release_key(delivery_token token, const claimed_key& key, const std::function<void(key_answer)>& then) {
  settlement s;
  s.token = token;
  s.final = false;
  s.released = {key};
  note_begin(s);
  transport_.settle({std::move(s)}, [this, token, key, then](const std::vector<settle_outcome>& outcomes) {
    const settle_outcome& outcome = outcomes.front();
    const auto found = active_.find(token);
    if (outcome.status != settle_status::failed || found == active_.end() || found->second.lost || stopping_) {
      then(outcome.status == settle_status::settled ? key_answer::start : key_answer::give_back);
      return;
    }
    log_.log(LEVERET_ERROR, "key_not_let_go", key.job, outcome.why + "; tried again");
    then(key_answer::again);
  });
}

// From here on the job may have begun, whatever happens to this worker.
void tracker::note_begin(settlement& s) {
  const auto found = active_.find(s.token);
  if (!broker_.replaces_in_place || found == active_.end() || !starts_once(found->second.running->what().msg)) return;
  found->second.republish = true;  // if it does not begin after all, it continues without the mark
  message begun = found->second.running->what().msg;
  begun.headers.push_back({kHeaderBegun, "1"});
  s.publish.push_back(std::move(begun));
}

void tracker::note_begin(delivery_token token, const std::function<void(key_answer)>& then) {
  settlement s;
  s.token = token;
  s.final = false;
  note_begin(s);
  transport_.settle({std::move(s)}, [this, then](const std::vector<settle_outcome>& outcomes) {
    const settle_outcome& outcome = outcomes.front();
    if (outcome.status == settle_status::failed) log_.log(LEVERET_ERROR, "begin_not_noted", {}, outcome.why);
    then(outcome.status == settle_status::settled ? key_answer::start : key_answer::give_back);
  });
}

void tracker::unclean(consumed_queue& queue) {
  if (queue.size.unclean() && !queue.suspects && !queue.ordered) resize(queue);
}

void tracker::on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens) {
  if (tokens.empty()) return;
  log_.log(LEVERET_WARNING, "deliveries_lost", {},
           std::to_string(tokens.size()) + " of " + queue.name + "; they will be handed out again");
  unclean(queue);
  for (const delivery_token token : tokens) {
    permits_.erase(token);
    if (forget_to_park(token)) continue;
    queue.behind.erase(
        std::remove_if(queue.behind.begin(), queue.behind.end(), [&](const delivery& d) { return d.token == token; }),
        queue.behind.end());
    const auto found = active_.find(token);
    if (found == active_.end()) {
      if (settling_ > 0) lost_.insert(token);
      continue;
    }
    active& a = found->second;
    // Not while results are being stored, because they may be the reason for the lost connection, and would break the
    // next one too. Not after a long time either, because a broker that takes back messages after a timeout would do so
    // forever.
    if (a.flushing == 0 && loop_.now() - a.since < settings_.forgiven) {
      if (survived_.size() >= settings_.deduplication + active_.size()) survived_.clear();
      ++survived_[a.running->what().msg.id];
    }
    a.lost = true;
    a.running->stop_starting();
  }
}

void tracker::forgive(delivery& d) const {
  if (d.returns <= 0 || survived_.empty()) return;
  const auto found = survived_.find(d.msg.id);
  if (found != survived_.end()) d.returns = std::max(d.returns - found->second, 0);
}

// ---- timers ----

void tracker::tick_results() {
  bool more = false;
  for (auto& [token, a] : active_) {
    // The result of a single job is stored together with its end, so that its key is free when the result is visible.
    if (a.lost || !a.running->wants_results() || a.running->lines() == 1) continue;
    more = true;
    if (a.flushing > 0 || a.ended || a.doubtful || loop_.now() - a.since < settings_.result_flush) continue;
    pending p;
    p.last = false;
    p.queue = a.queue;
    p.plan = plan_results(*a.running, loop_.wall(), returner_);
    complete(p.plan.what, a, *a.running);
    if (p.plan.what.results.empty() && p.plan.ended.empty()) continue;
    ++a.flushing;
    settle(std::move(p));
  }
  results_timer_ = more;
  if (more) loop_.after(settings_.result_flush, [this] { tick_results(); });
}

// ---- ending ----

void tracker::schedule_burst_check() {
  if (!settings_.burst || burst_timer_ || starting_ || stopping_ || !idle()) return;
  burst_timer_ = true;
  // RabbitMQ may count no messages for a moment after a queue has got another leader.
  loop_.after(broker_.remote ? settings_.remote_burst_check : settings_.burst_check, [this] {
    burst_timer_ = false;
    check_burst();
  });
}

void tracker::check_burst() {
  if (stopping_ || !idle()) return;
  // Jobs in shards that are still being searched for belong to the burst too, and so do its own retries. The broker's
  // delay levels may deliver these a little late.
  if (looking_ > 0 || (last_retry_due_ != 0 && loop_.wall() < last_retry_due_ + 1'000)) {
    schedule_burst_check();
    return;
  }
  burst_timer_ = true;
  find_rated([this](bool some_wait) {
    if (!some_wait) return check_burst_queues();
    burst_timer_ = false;
    deliveries_at_check_ = UINT64_MAX;
    schedule_burst_check();
  });
}

void tracker::check_burst_queues() {
  std::vector<consumed_queue*> queues;
  for (const auto& queue : queues_) {
    if (!is_paused(*queue)) queues.push_back(queue.get());
  }
  find_ready(std::move(queues), [this](const std::vector<consumed_queue*>& ready) {
    burst_timer_ = false;
    // While a transport connects, it may have messages that it does not deliver yet.
    const bool empty = ready.empty() && transport_.how_it_is().state != health_state::connecting;
    // The queues were empty twice without a delivery in between. A message that was on its way at the first check has
    // arrived by the second.
    if (empty && idle() && deliveries_at_check_ == deliveries_) {
      end_burst();
      return;
    }
    deliveries_at_check_ = empty ? deliveries_ : UINT64_MAX;
    schedule_burst_check();
  });
}

// The last jobs may have been sent with a priority that was not used before.
void tracker::end_burst() {
  if (stopping_ || !when_empty_) return;
  if (!look_last_) {
    std::exchange(when_empty_, nullptr)();
    return;
  }
  look_last_([this, queues = queues_.size()] {
    if (stopping_ || !when_empty_) return;
    if (queues_.size() == queues && idle() && deliveries_at_check_ == deliveries_) {
      std::exchange(when_empty_, nullptr)();
    } else {
      schedule_burst_check();
    }
  });
}

void tracker::stop(std::function<void()> drained) {
  stopping_ = true;
  drained_ = std::move(drained);
  for (const auto& queue : queues_) {
    if (queue->subscription == 0) continue;
    transport_.unsubscribe(queue->subscription, [this, &queue = *queue](const maybe_failure&) {
      if (queue.subscription == 0) return;  // it has ended in the meantime
      queue.subscription = 0;
      if (subscribed_ > 0) --subscribed_;
      check_drained();
    });
  }
  park_next();
  for (auto& [token, a] : active_) {
    a.running->wind_down();
    if (!a.queue->ordered && !a.lost) split(token);  // other jobs need not wait for the running ones
  }
  // Set last, so that a handler that returns because of it finds no further job to start.
  stopping_flag_.store(true, std::memory_order_relaxed);
  for (const auto& queue : queues_) {
    while (!queue->behind.empty()) {
      release(queue->behind.front().token);
      queue->behind.pop_front();
    }
  }
  loop_.post([this] { check_drained(); });
  // If a queue does not answer, because it has no leader, it must not use up the grace period. Its messages return
  // without an answer too.
  loop_.after(settings_.unsubscribe_patience, [this] {
    subscribed_ = 0;
    check_drained();
  });
}

void tracker::abandon() {
  for (auto& [token, a] : active_) {
    const delivery& d = a.running->what();
    if (!a.lost && starts_once(d.msg) && !a.running->running_lines(1).empty()) {
      a.lost = true;  // it has begun and must not begin again, so its outcome is dropped
      pending p;
      p.queue = a.queue;
      p.plan = plan_crashed(d, 1, returner_);
      settle(std::move(p));
    }
    a.running->abandon_running();
  }
}

void tracker::check_drained() {
  if (!stopping_ || !drained_ || subscribed_ > 0 || !idle()) return;
  std::exchange(drained_, nullptr)();
}

}  // namespace leveret::core
