#include "worker/tracker.hpp"

#include <algorithm>
#include <functional>
#include <iterator>
#include <optional>
#include <utility>

#include "base/faults.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "worker/ended_jobs.hpp"
#include "worker/job_records.hpp"
#include "worker/ordered_work.hpp"
#include "worker/redelivery.hpp"

namespace leveret::core {

tracker::tracker(transport& t, loop& l, pool& p, tracker_settings settings, random_source random, log_sink& log,
                 std::atomic<bool>& stopping)
    : c_{t, l, p, std::move(settings), std::move(random), log},
      stopping_flag_(stopping),
      queues_(c_, {[this](consumed_queue& queue, delivery&& d) { on_delivery(queue, std::move(d)); },
                   [this](consumed_queue& queue, const auto& tokens) { on_lost(queue, tokens); },
                   [this](consumed_queue& queue) { on_paused(queue); }, [this] { check_drained(); },
                   [this] { burst_.check_soon(); }}),
      sharing_(c_, queues_, held_,
               [this](delivery_token token, bool republish) { give_back_unstarted(token, republish); }),
      settler_(c_, {[this](planned& plan) { limited_.return_permits(plan); },
                    [this](pending_settlement&& part, const auto& outcome) { on_part(std::move(part), outcome); },
                    [this](const auto& last, bool stored, auto held, auto now) { on_last(last, stored, held, now); },
                    [this](delivery_token token) { limited_.forget(token, 0); },
                    [this] {
                      limited_.park_next();
                      check_drained();
                      burst_.check_soon();
                    }}),
      limited_(c_, queues_, held_, sharing_, settler_),
      burst_(c_, queues_, settler_, limited_, [this] { return idle(); }),
      settled_ids_(c_.settings.deduplication) {}

void tracker::start(std::function<void(maybe_failure)> ready) {
  if (maybe_failure why = limited_.unsupported()) return ready(std::move(why));
  queues_.start(std::move(ready));
}

std::vector<running_job> tracker::running(std::size_t most) {
  std::vector<delivery_token> tokens;
  tokens.reserve(held_.size());
  for (const auto& each : held_) tokens.push_back(each.first);
  std::sort(tokens.begin(), tokens.end());
  std::vector<running_job> jobs;
  for (const delivery_token token : tokens) {
    if (jobs.size() >= most) break;
    const held_delivery& a = held_.at(token);
    const unix_ms since =
        c_.events.wall() - std::chrono::duration_cast<std::chrono::milliseconds>(c_.events.now() - a.since).count();
    for (const std::uint32_t line : a.running->running_lines(most - jobs.size())) {
      jobs.push_back(reader_.read(a.running->what().msg.id, a.running->line(line), line));
      jobs.back().since = since;
    }
  }
  return jobs;
}

void tracker::on_delivery(consumed_queue& queue, delivery&& d) {
  faults::hit(faults::point::after_delivery);
  if (!first_delivery_) first_delivery_ = c_.events.now();
  burst_.on_delivery();
  if (c_.stopping) {
    starts_once(d.msg) ? settler_.give_back(queue, d) : settler_.release(d.token);
    return;
  }
  if (queues_.is_paused(queue)) {
    settler_.give_back(queue, d);
    return;
  }
  hear_of_ends(d, c_.settings.settling.ended_queue);
  // This comes first, because nothing in such a message can be trusted: neither its id and its counts nor its jobs. Its
  // id is not remembered either, because a valid message may have the same one.
  if (d.refused || has_too_many_lines(d.msg)) {
    limited_.note_permits(d);  // only the job's own message knows their ticket
    pending_settlement p;
    p.queue = &queue;
    p.plan = d.refused ? plan_refused(d, *d.refused, c_.returner) : plan_too_many_lines(d);
    c_.log.log(LEVERET_WARNING, "message_refused", d.msg.id, d.refused ? d.refused->text : "it has too many lines");
    settler_.settle(std::move(p));
    return;
  }
  const std::size_t same = same_as(queue, d.msg);
  if (settled_ids_.contains(d.msg.id, same)) {
    c_.log.log(LEVERET_INFO, "duplicate_message", d.msg.id, "its jobs have ended here already; acknowledged");
    limited_.note_permits(d);  // a copy may have got permits of its own
    pending_settlement p;
    p.plan.what.token = d.token;
    p.plan.began = false;
    p.queue = &queue;
    settler_.settle(std::move(p));
    return;
  }
  if (!d.msg.headers.empty()) {
    queues_.hear_of_shards(queue, d.msg);
    limited_.note_permits(d);
  }
  if (!starts_once(d.msg)) forgive(d);
  if (d.returns > 0 || (d.returns < 0 && d.redelivered)) sharing_.on_unclean_end(queue);

  const redelivery_action action =
      on_return(d, queue.suspects, queue.isolate, c_.settings.max_crashes, c_.can.replaces_in_place);
  if (action == redelivery_action::run) {
    if (limited_.park(queue, d)) return;
    const bool once = starts_once(d.msg);
    run(queue, std::move(d));
    if (once) sharing_.hear_of_start_once(queue);
    return;
  }
  pending_settlement p;
  p.queue = &queue;
  p.message_id = d.msg.id;
  p.same = same;
  // One suspects queue for all shards. Workers that learn of new shards do not declare queues, because RabbitMQ closes
  // the connection of a client that consumes a queue while another one declares it.
  const std::string base = queue.base_name();
  switch (action) {
    case redelivery_action::run:
      break;
    case redelivery_action::move_to_suspects:
      c_.log.log(LEVERET_WARNING, "moved_to_suspects", d.msg.id,
                 "returned " + std::to_string(d.returns) + " times; goes on in " + suspects_queue(base));
      p.plan = plan_move(d, suspects_queue(base), false, c_.events.wall(), c_.random, c_.returner);
      break;
    case redelivery_action::split_into_singles:
      c_.log.log(LEVERET_WARNING, "split_suspect", d.msg.id, "took its worker down again; its jobs go on one by one");
      p.plan = plan_move(d, suspects_queue(base), true, c_.events.wall(), c_.random, c_.returner);
      break;
    case redelivery_action::dead_crashed:
      p.plan = plan_crashed(d, crashes_of(d), c_.returner);
      break;
  }
  settler_.settle(std::move(p));
}

bool tracker::runs_of(const consumed_queue& queue) const {
  return std::any_of(held_.begin(), held_.end(), [&](const auto& each) { return each.second.queue == &queue; });
}

void tracker::run_behind(consumed_queue& queue) {
  if (queue.behind.empty() || runs_of(queue)) return;
  delivery d = std::move(queue.behind.front());
  queue.behind.pop_front();
  c_.stopping ? settler_.release(d.token) : run(queue, std::move(d));
}

void tracker::run(consumed_queue& queue, delivery&& d) {
  if (queue.ordered && runs_of(queue)) {
    queue.behind.push_back(std::move(d));
    return;
  }
  const delivery_token token = d.token;
  std::shared_ptr<work> w = start(queue, std::move(d));
  held_delivery& a = held_[token];
  a.running = std::move(w);
  a.queue = &queue;
  a.since = c_.events.now();
  a.for_turn = a.since < std::exchange(queue.turn_until, {});
  // A return would count as its start.
  a.republish = c_.can.release_counts_as_return && starts_once(a.running->what().msg);
  queue.peak = std::max(queue.peak, ++queue.held);
  if (a.running->wants_results() && a.running->lines() > 1 && !results_timer_) {
    results_timer_ = true;
    c_.events.after(c_.settings.result_flush, [this] { tick_results(); });
  }
  sharing_.watch_threads();
}

std::shared_ptr<work> tracker::start(consumed_queue& queue, delivery&& d) {
  const auto then = [this](const std::shared_ptr<work>& ended) { on_ended(ended); };
  if (const std::optional<claim> claimed = claim_of(d.msg); claimed && claimed->until != held_until::window) {
    if (!c_.can.claims) {
      if (!std::exchange(keys_stay_logged_, true)) {
        c_.log.log(
            LEVERET_WARNING, "keys_stay", claimed->job,
            "a job that is unique until it starts or ends came from a sender with a store, and this worker has none: "
            "keys stay until their windows end; give the worker the sender's results= too");
      }
    } else if (claimed->until == held_until::start && split_lines(d.msg.data.view()).size() == 2) {
      const auto key = [this, token = d.token, key = claimed_key{claimed->key, claimed->job}](
                           const std::function<void(key_answer)>& let) { release_key(token, key, let); };
      return claimed_work::run(std::move(d), c_.handlers, c_.events, key, then);
    }
  }
  if (c_.can.replaces_in_place && starts_once(d.msg) && split_lines(d.msg.data.view()).size() == 2) {
    const auto note = [this, token = d.token](const std::function<void(key_answer)>& go) { note_begin(token, go); };
    return claimed_work::run(std::move(d), c_.handlers, c_.events, note, then);
  }
  if (queue.ordered) return ordered_work::run(std::move(d), c_.handlers, c_.events, c_.returner, then);
  return c_.handlers.run(std::move(d), then);
}

// Not with `settle`, because this does not settle the running jobs.
void tracker::release_key(delivery_token token, const claimed_key& key, const std::function<void(key_answer)>& then) {
  settlement s;
  s.token = token;
  s.final = false;
  s.released = {key};
  note_begin(s);
  c_.broker.settle({std::move(s)}, [this, token, key, then](const std::vector<settle_outcome>& outcomes) {
    const settle_outcome& outcome = outcomes.front();
    const auto found = held_.find(token);
    if (outcome.status != settle_status::failed || found == held_.end() || found->second.lost || c_.stopping) {
      then(outcome.status == settle_status::settled ? key_answer::start : key_answer::give_back);
      return;
    }
    c_.log.log(LEVERET_ERROR, "key_not_let_go", key.job, outcome.why + "; tried again");
    then(key_answer::again);
  });
}

// From here on the job may have begun, whatever happens to this worker.
void tracker::note_begin(settlement& s) {
  const auto found = held_.find(s.token);
  if (!c_.can.replaces_in_place || found == held_.end() || !starts_once(found->second.running->what().msg)) return;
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
  c_.broker.settle({std::move(s)}, [this, then](const std::vector<settle_outcome>& outcomes) {
    const settle_outcome& outcome = outcomes.front();
    if (outcome.status == settle_status::failed) c_.log.log(LEVERET_ERROR, "begin_not_noted", {}, outcome.why);
    then(outcome.status == settle_status::settled ? key_answer::start : key_answer::give_back);
  });
}

void tracker::on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens) {
  if (tokens.empty()) return;
  c_.log.log(LEVERET_WARNING, "deliveries_lost", {},
             std::to_string(tokens.size()) + " of " + queue.name + "; they will be handed out again");
  sharing_.on_unclean_end(queue);
  for (const delivery_token token : tokens) {
    if (limited_.on_lost(token)) continue;
    queue.behind.erase(
        std::remove_if(queue.behind.begin(), queue.behind.end(), [&](const delivery& d) { return d.token == token; }),
        queue.behind.end());
    const auto found = held_.find(token);
    if (found == held_.end()) {
      settler_.on_lost(token);
      continue;
    }
    held_delivery& a = found->second;
    // Not while results are being stored, because they may be the reason for the lost connection, and would break the
    // next one too. Not after a long time either, because a broker that takes back messages after a timeout would do so
    // forever.
    if (a.flushing == 0 && c_.events.now() - a.since < c_.settings.forgiven) {
      if (survived_.size() >= c_.settings.deduplication + held_.size()) survived_.clear();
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

void tracker::on_ended(const std::shared_ptr<work>& w) {
  const delivery_token token = w->what().token;
  const auto found = held_.find(token);
  if (found == held_.end()) return;
  if (found->second.flushing > 0) {
    found->second.ended = true;
    return;
  }
  held_delivery a = std::move(found->second);
  held_.erase(found);
  --a.queue->held;
  std::optional<std::vector<job_steps>> steps;
  if (const auto noted = steps_.empty() ? steps_.end() : steps_.find(w->what().msg.id); noted != steps_.end()) {
    steps = std::move(noted->second);
    steps_.erase(noted);
  }
  sharing_.on_ended(*a.queue, *w);
  if (a.lost) {
    run_behind(*a.queue);
    check_drained();
    burst_.check_soon();
    return;
  }
  if (a.doubtful && c_.can.replaces_in_place) {
    settler_.release(token);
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
    if (!suspect && !a.republish && !(c_.can.release_counts_as_return && starts_once(w->what().msg))) {
      settler_.release(token);
      return;
    }
    pending_settlement back;
    back.queue = a.queue;
    back.plan =
        suspect ? plan_suspect_return(w->what(), c_.events.wall(), c_.random, c_.returner) : plan_pass_on(w->what());
    settler_.settle(std::move(back));
    return;
  }
  const std::uint32_t part = a.shared ? jobs_per_part(a) : UINT32_MAX;
  pending_settlement p;
  p.queue = a.queue;
  p.message_id = w->what().msg.id;
  p.same = same_as(*a.queue, w->what().msg);
  p.lines = w->lines() - static_cast<std::uint32_t>(w->unstarted().size());
  p.since = a.since;
  const unix_ms now = c_.events.wall();
  const unix_ms since = now - std::chrono::duration_cast<std::chrono::milliseconds>(c_.events.now() - a.since).count();
  p.plan =
      plan_settlement(*w, c_.settings.settling, now, c_.random, c_.returner, part, since, steps ? &*steps : nullptr);
  complete(p.plan.what, a, *w);
  if (p.plan.unknown_task) ask_for_tasks();
  settler_.settle(std::move(p));
}

void tracker::complete(settlement& s, held_delivery& a, const work& w) {
  if (w.what().msg.reply.empty()) return;
  std::move(a.unstored.begin(), a.unstored.end(), std::back_inserter(s.results));
  a.unstored.clear();
  if (!c_.can.records) return s.records.clear();
  const unix_ms now = c_.events.wall();
  record_ends(s, w, a.recorded, c_.settings.worker, now, c_.returner);
  record_moves(s, w.what().msg, !c_.can.browse_live, now, c_.returner);
}

void tracker::ask_for_tasks() {
  if (std::exchange(tasks_asked_, true)) return;
  c_.broker.known(kReportWorker, "", [this](const std::vector<report>& workers, const maybe_failure& why) {
    c_.events.after(c_.settings.ask_again, [this] { tasks_asked_ = false; });
    if (why) return;
    std::string tasks;
    for (const report& each : workers) {
      if (const auto known = tasks_of_live_worker(each.body)) tasks += (tasks.empty() ? "" : ", ") + *known;
    }
    c_.settings.settling.known_tasks = std::move(tasks);
  });
}

void tracker::on_part(pending_settlement&& p, const settle_outcome& outcome) {
  const delivery_token token = p.plan.what.token;
  const auto found = held_.find(token);
  if (found == held_.end()) return;
  held_delivery& a = found->second;
  const bool part = !p.plan.what.publish.empty();
  if (outcome.refused && !a.lost) {
    give_up_publish(p.plan, *outcome.refused, outcome.why, c_.returner);
    settler_.settle(std::move(p));
    return;
  }
  if (outcome.status == settle_status::failed) {
    c_.log.log(LEVERET_ERROR, part ? "split_failed" : "results_not_stored", a.running->what().msg.id,
               outcome.why + (part ? "; its jobs that were started here run again" : "; tried again"));
    if (!part && !p.plan.what.notices.empty() && !a.lost) {
      settler_.settle_again(std::move(p));
      return;
    }
    // If this were repeated, jobs that are already elsewhere would be published twice.
    a.doubtful = a.doubtful || part;
    a.recorded.clear();
    if (!part) {
      std::move(p.plan.what.results.begin(), p.plan.what.results.end(), std::back_inserter(a.unstored));
    }
  } else if (part && outcome.status == settle_status::settled) {
    settler_.count(p);
  }
  --a.flushing;
  if (a.ended) on_ended(std::shared_ptr<work>(a.running));
}

void tracker::on_last(const pending_settlement& p, bool stored, std::uint32_t held, loop::clock::time_point now) {
  limited_.forget(p.plan.what.token, p.parks);
  if (!stored) return;
  if (!p.message_id.empty()) settled_ids_.add(p.message_id, p.same);
  if (!survived_.empty()) survived_.erase(p.message_id);
  if (p.lines > 0) sharing_.on_settled(*p.queue, held, p.since, now);
}

void tracker::tick_results() {
  bool more = false;
  for (auto& [token, a] : held_) {
    // The result of a single job is stored together with its end, so that its key is free when the result is visible.
    if (a.lost || !a.running->wants_results() || a.running->lines() == 1) continue;
    more = true;
    if (a.flushing > 0 || a.ended || a.doubtful || c_.events.now() - a.since < c_.settings.result_flush) continue;
    pending_settlement p;
    p.queue = a.queue;
    p.plan = plan_results(*a.running, c_.events.wall(), c_.returner);
    complete(p.plan.what, a, *a.running);
    if (p.plan.what.results.empty() && p.plan.ended.empty()) continue;
    ++a.flushing;
    settler_.settle(std::move(p));
  }
  results_timer_ = more;
  if (more) c_.events.after(c_.settings.result_flush, [this] { tick_results(); });
}

void tracker::give_back_unstarted(delivery_token token, bool republish) {
  held_delivery& a = held_.at(token);
  if (a.queue->ordered) {  // cannot be split
    a.running->wind_down();
    return;
  }
  a.shared = true;
  const delivery& what = a.running->what();
  // Never back to false: `note_begin` may have set it, and a release would keep that mark.
  a.republish |= c_.can.release_counts_as_return &&
                 (republish || what.returns > 0 || survived_.count(what.msg.id) != 0 || starts_once(what.msg));
  if (c_.can.release_counts_as_return && !a.republish) ++survived_[what.msg.id];  // this return is not a crash
  split(token);
}

// Returns the jobs that have not started to the queue for other workers, while the others continue.
void tracker::split(delivery_token token) {
  held_delivery& a = held_.at(token);
  const std::shared_ptr<work> w = a.running;
  w->stop_starting();
  const std::vector<std::uint32_t> running = w->unended();
  if (w->unstarted().empty() || w->unstarted().size() == w->lines()) return;
  c_.log.log(LEVERET_INFO, "split_slow_message", w->what().msg.id,
             std::to_string(w->unstarted().size()) + " unstarted jobs of it go to other workers");
  if (running.empty()) return;
  pending_settlement p;
  p.queue = a.queue;
  p.plan = plan_part(*w, running, c_.settings.settling, c_.events.wall(), c_.random, c_.returner, jobs_per_part(a),
                     &steps_[w->what().msg.id]);
  // The rest of the message returns to its queue only if this worker is lost, and then as a message without earlier
  // returns.
  if (!c_.can.replaces_in_place) charge_crashes(p.plan.what.publish.front(), crashes_of(w->what()) + 1);
  complete(p.plan.what, a, *w);
  ++a.flushing;
  settler_.settle(std::move(p));
}

std::uint32_t tracker::jobs_per_part(const held_delivery& a) const {
  const std::uint64_t ran = a.running->lines() - a.running->unstarted().size();
  const auto elapsed = std::max<std::int64_t>(1, (c_.events.now() - a.since) / std::chrono::milliseconds(1));
  const std::uint64_t part =
      ran * static_cast<std::uint64_t>(c_.patience.count()) / static_cast<std::uint64_t>(elapsed);
  return static_cast<std::uint32_t>(std::clamp<std::uint64_t>(part, 1, UINT32_MAX));
}

void tracker::on_paused(consumed_queue& queue) {
  while (!queue.behind.empty()) {
    settler_.release(queue.behind.front().token);
    queue.behind.pop_front();
  }
  std::vector<delivery_token> tokens;
  for (const auto& [token, a] : held_) {
    if (a.queue == &queue && !a.lost && !a.shared && a.running->has_unstarted()) tokens.push_back(token);
  }
  // Starts with the last one, because RabbitMQ puts each released message in front.
  std::sort(tokens.rbegin(), tokens.rend());
  for (const delivery_token token : tokens) give_back_unstarted(token, false);
}

void tracker::note_steps(const std::string& message_id, job_steps steps) {
  // A handler that has lost its job may still go on.
  const auto has_it = [&message_id](const auto& each) { return each.second.running->what().msg.id == message_id; };
  if (std::any_of(held_.begin(), held_.end(), has_it)) steps_[message_id].push_back(std::move(steps));
}

void tracker::stop(std::function<void()> drained) {
  c_.stopping = true;
  drained_ = std::move(drained);
  queues_.stop();
  limited_.park_next();
  for (auto& [token, a] : held_) {
    a.running->wind_down();
    if (!a.queue->ordered && !a.lost) split(token);  // other jobs need not wait for the running ones
  }
  // Set last, so that a handler that returns because of it finds no further job to start.
  stopping_flag_.store(true, std::memory_order_relaxed);
  for (const auto& queue : queues_.all()) {
    while (!queue->behind.empty()) {
      settler_.release(queue->behind.front().token);
      queue->behind.pop_front();
    }
  }
  c_.events.post([this] { check_drained(); });
}

void tracker::abandon() {
  for (auto& [token, a] : held_) {
    const delivery& d = a.running->what();
    if (!a.lost && starts_once(d.msg) && !a.running->running_lines(1).empty()) {
      a.lost = true;  // it has begun and must not begin again, so its outcome is dropped
      pending_settlement p;
      p.queue = a.queue;
      p.plan = plan_crashed(d, 1, c_.returner);
      settler_.settle(std::move(p));
    }
    a.running->abandon_running();
  }
}

void tracker::check_drained() {
  if (!c_.stopping || !drained_ || !queues_.unsubscribed() || !idle()) return;
  std::exchange(drained_, nullptr)();
}

}  // namespace leveret::core
