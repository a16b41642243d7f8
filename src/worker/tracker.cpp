#include "worker/tracker.hpp"

#include <algorithm>
#include <functional>
#include <map>
#include <utility>

#include "base/faults.hpp"
#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "settling/cancelled_lines.hpp"
#include "settling/ended_jobs.hpp"
#include "settling/job_records.hpp"
#include "settling/redelivery.hpp"
#include "worker/starting/plain_headers.hpp"

namespace leveret::core {
namespace {

bool is_known_by_reports(const tracker_context& c, const message& m) {
  return m.reply.empty() && c.broker.results() != nullptr && !c.can.is_database;
}

maybe_failure cannot_catch(const tracker_context& c) {
  if (c.broker.gates() != nullptr || c.settings.tasks == nullptr) return std::nullopt;
  for (const auto& task : c.settings.tasks->tasks()) {
    if (task->catches_cancel) return keeps_no_gates(c.broker.where(), "apply catch_cancel of \"" + task->name + '"');
  }
  return std::nullopt;
}

}  // namespace

tracker::tracker(transport& t, loop& l, pool& p, tracker_settings settings, random_source random, log_sink& log,
                 std::atomic<bool>& stopping)
    : c_{t, l, p, std::move(settings), std::move(random), log},
      stopping_flag_(stopping),
      queues_(c_, {[this](consumed_queue& queue, delivery&& d) { on_delivery(queue, std::move(d)); },
                   [this](consumed_queue& queue, const auto& tokens) { on_lost(queue, tokens); },
                   [this](consumed_queue& queue) { on_paused(queue); }, [this] { check_drained(); },
                   [this] { burst_.check_soon(); },
                   [this](consumed_queue& queue, std::uint64_t messages) { pulls_.on_ready(queue, messages); }}),
      sharing_(c_, queues_, held_,
               [this](delivery_token token, bool republish) { give_back_unstarted(held_.at(token), republish); }),
      settler_(
          c_, queues_,
          {[this](planned& plan) { limited_.return_permits(plan); },
           [this](pending_settlement&& part, const auto& outcome) { checkpoints_.on_answer(std::move(part), outcome); },
           [this](pending_settlement&& last, bool stored, auto held, auto now) {
             on_settled(std::move(last), stored, held, now);
           },
           [this](delivery_token token) { limited_.forget(token, 0); }, [this] { look_for_ends(); },
           [this](planned& plan) { limited_.share_holds(plan); }}),
      limited_(c_, queues_, held_, sharing_, settler_),
      returned_(
          c_, settler_,
          [this](consumed_queue& queue, delivery&& d, bool forgiven) { admit(queue, std::move(d), forgiven); },
          [this] { look_for_ends(); }),
      repeated_(
          c_, settler_,
          {[this](consumed_queue& queue, const delivery& d, auto replies) { drop_copy(queue, d, std::move(replies)); },
           [this](consumed_queue& queue, delivery&& d) { admit(queue, std::move(d)); }}),
      checkpoints_(c_, held_, settler_, [this](const std::shared_ptr<work>& w) { on_ended(w); }),
      starts_(c_, queues_, held_),
      batches_(c_, queues_, held_),
      lost_(c_, held_),
      quarantine_(c_, queues_, held_, settler_,
                  [this](consumed_queue& queue, delivery&& d) { run(queue, std::move(d)); }),
      burst_(c_, queues_, settler_, limited_, [this] { return idle(); }),
      settled_ids_(c_.settings.deduplication) {
  c_.returner.set_default_task(c_.settings.settling.default_task);
  c_.returner.set_tasks(c_.settings.tasks);
}

void tracker::start(std::function<void(maybe_failure)> ready) {
  if (maybe_failure why = limited_.unsupported()) return ready(std::move(why));
  if (maybe_failure why = cannot_catch(c_)) return ready(std::move(why));
  queues_.start(std::move(ready));
}

// ---- from the arrival to the pool ----

void tracker::on_delivery(consumed_queue& queue, delivery&& d) {
  faults::hit(faults::point::after_delivery);
  if (!first_delivery_) first_delivery_ = c_.events.now();
  burst_.on_delivery();
  if (queue.large) d.msg.queue = without_large(queue.name);  // the settler chooses the queue by the size again
  lost_.forgive(d);
  // This comes first, because nothing in such a message can be trusted: neither its id and its counts nor its jobs. Its
  // id is not remembered either, because a valid message may have the same one.
  if (d.refused || has_too_many_lines(d.msg)) {
    if (c_.stopping || queues_.is_paused(queue)) return settler_.release(d.token);
    set_notice_queue(d, c_.settings.settling.ended_queue);
    limited_.note_permits(d);  // only the job's own message knows their ticket
    c_.log.log(LEVERET_WARNING, "message_refused", d.msg.id, d.refused ? d.refused->text : "it has too many lines");
    return settler_.settle({d.refused ? plan_refused(d, *d.refused, c_.returner) : plan_too_many_lines(d), &queue});
  }
  if (d.is_settled) return repeated_.on_copy(queue, std::move(d));
  set_notice_queue(d, c_.settings.settling.ended_queue);
  if (!d.msg.headers.empty() || !d.plain_headers.empty()) {
    take_plain_headers(c_, d);
    queues_.hear_of_shards(queue, d.msg);
    limited_.note_permits(d);  // a copy may have got permits of its own
  }
  if (settled_ids_.contains(d.msg.id, same_as(queue, d))) return repeated_.on_copy(queue, std::move(d));
  repeated_.on_first(queue, d);
  if (d.returns < 0) queue.uncounted = d.redelivered ? queue.uncounted + 1 : 0;
  if (d.was_returned()) sharing_.on_unclean_end(queue);
  if (!returned_.check(queue, d)) admit(queue, std::move(d));
}

void tracker::drop_copy(consumed_queue& queue, const delivery& d, std::vector<result_chunk> replies) {
  lost_.log_copy(d.msg.id);
  planned nothing;
  nothing.what.token = d.token;
  nothing.what.results = std::move(replies);
  nothing.began = false;
  settler_.settle({std::move(nothing), &queue});
}

void tracker::admit(consumed_queue& queue, delivery&& d, bool forgiven) {
  if (late_.resume(queue, d)) return;
  if (held_delivery* const a = lost_.resume(queue, d)) {
    c_.log.log(LEVERET_INFO, "delivery_resumed", d.msg.id, "it is back, and its jobs that began here do not run again");
    if (a->ended) return on_ended(std::shared_ptr<work>(a->running));
    checkpoints_.watch();
    return give_back_unstarted(*a, true);
  }
  // The last report of a killed worker stays for some time.
  if (is_known_by_reports(c_, d.msg) && (d.was_returned() || crashes_of(d) > 0)) {
    record_left(c_.broker, d.msg, c_.events.wall() - 1, c_.returner);
  }
  // Also while it stops, because a release could make such a job dead.
  if (auto move = once_.protect(queue, d)) return settler_.move_on(queue, d, std::move(*move));
  if (c_.stopping || queues_.is_paused(queue)) return give_back(queue, d, false);
  if (lost_.keep_waiting(queue, d)) return;
  if (forgiven) return settler_.move_on(queue, d, plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner));
  const redelivery_action action =
      on_return(d, queue.suspects, queue.isolate, c_.settings.max_crashes, c_.can.replaces_in_place);
  const bool needless = action == redelivery_action::count_return && queue.all_seem_returned(c_.settings.most.messages);
  if (action != redelivery_action::run && !needless) return set_aside(queue, d, action);
  if (lost_.keep_behind_moves(queue, d)) return;
  if (!limited_.park(queue, d) && !quarantine_.keep(queue, d)) run(queue, std::move(d));
}

void tracker::set_aside(consumed_queue& queue, const delivery& d, redelivery_action action) {
  lost_.begin_move(d.token);
  if (action == redelivery_action::count_return) {
    return settler_.move_on(queue, d, plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner));
  }
  if (action == redelivery_action::dead_crashed) {
    return settler_.move_on(queue, d, plan_crashed(d, crashes_of(d), c_.returner));
  }
  // One for all shards. Older workers read it too, and would end a strict order.
  const std::string suspects =
      suspects_queue(is_strict_queue(queue.name) ? strict_queue(queue.base_name()) : queue.base_name());
  const bool singles = action == redelivery_action::split_into_singles;
  if (singles) {
    c_.log.log(LEVERET_WARNING, "split_suspect", d.msg.id, "took its worker down again; its jobs go on one by one");
  } else {
    c_.log.log(LEVERET_WARNING, "moved_to_suspects", d.msg.id,
               "returned " + std::to_string(crashes_of(d)) + " times; goes on in " + suspects);
  }
  settler_.move_on(queue, d, plan_move(d, suspects, singles, c_.events.wall(), c_.random, c_.returner));
}

void tracker::run(consumed_queue& queue, delivery&& d) {
  const delivery_token token = d.token;
  const bool once = starts_once(d.msg);
  bool collected = false;
  std::chrono::milliseconds batch_wait{};
  if (batches_.any()) {
    const std::vector<std::uint32_t> sharing = batches_.sharing_lines(queue, d.msg, batch_wait);
    collected = !sharing.empty();
    if (collected && sharing.size() + 1 < split_lines(d.msg.data.view()).size()) {
      return settler_.move_on(queue, d, batches_.plan_split(d, sharing));
    }
  }
  const std::size_t origin = lost_.origin_of(queue, d.msg);
  if (lost_.keep_behind_copy(queue, d, origin)) return sharing_.watch_threads();
  std::shared_ptr<work> w = starts_.start(
      queue, std::move(d), [this](const std::shared_ptr<work>& ended) { on_ended(ended); },
      collected ? &batches_ : nullptr, queue.pulled && pulls_.expects(queue));
  held_delivery& a = held_[token];
  a.origin = origin;
  a.collected = collected;
  a.batch_wait = batch_wait;
  a.running = std::move(w);
  a.queue = &queue;
  a.since = c_.events.now();
  if (a.since < std::exchange(queue.turn_until, {})) a.unstarted = unstarted_jobs::wait_for_turn;
  queue.peak = std::max(queue.peak, ++queue.held);
  if (a.running->lines() > 1) {
    checkpoints_.watch();
    sharing_.watch_batch(queue, token);
  }
  sharing_.watch_threads();
  if (once) sharing_.hear_of_start_once(queue);
}

void tracker::note_steps(const std::string& message_id, job_steps steps) {
  // A handler that has lost its job may still go on.
  const auto has_it = [&message_id](const auto& each) { return each.second.running->what().msg.id == message_id; };
  const auto found = std::find_if(held_.begin(), held_.end(), has_it);
  if (found != held_.end()) found->second.steps.push_back(std::move(steps));
}

// ---- from the end of its jobs to the settlement ----

void tracker::on_ended(const std::shared_ptr<work>& w) {
  const auto found = held_.find(w->token());
  if (found == held_.end()) return;
  // An ordered message cannot be split: its place is in front of all others, and nothing can be published there.
  const bool none_ran = w->unstarted().size() == w->lines();
  const bool is_cut = found->second.queue->ordered && !none_ran && !w->unstarted().empty();
  found->second.ended = true;
  if (found->second.checkpoint == checkpoint_state::unanswered || (is_cut && checkpoints_.make(found->second))) return;
  held_delivery a = std::move(found->second);
  held_.erase(found);
  --a.queue->held;
  sharing_.on_ended(*a.queue, *w);
  const bool was_awaited = lost_.forget_origin(a) || a.is_lost();
  if (a.is_lost() && late_.applies(a)) {
    lost_.on_succeeded();
    settle(a);
  } else if (a.is_lost()) {
    lost_.on_ended(std::move(a));
  } else if (a.checkpoint == checkpoint_state::doubtful) {
    settler_.release(w->token());
  } else if (is_cut || (none_ran && (a.queue->ordered || !has_cancelled(*w)))) {
    give_back_whole(a);
  } else {
    settle(a);
  }
  if (was_awaited) admit_waiting();
}

void tracker::admit_waiting() {
  for (auto& [queue, d] : lost_.take_waiting()) admit(*queue, std::move(d));
  look_for_ends();
}

bool tracker::has_cancelled(const work& w) {
  const auto is_it = [&](std::uint32_t line) {
    return is_cancelled(w, line, c_.settings.settling.control, c_.returner);
  };
  return std::any_of(w.unstarted().begin(), w.unstarted().end(), is_it);
}

void tracker::settle(held_delivery& a) {
  work& w = *a.running;
  const std::uint32_t part = a.is_shared() || c_.can.replaces_in_place ? checkpoints_.jobs_per_part(a) : UINT32_MAX;
  const auto ran = w.lines() - static_cast<std::uint32_t>(w.unstarted().size());
  const unix_ms now = c_.events.wall();
  const unix_ms since = now - std::chrono::duration_cast<std::chrono::milliseconds>(c_.events.now() - a.since).count();
  pending_settlement p{
      plan_settlement(w, c_.settings.settling, now, c_.random, c_.returner, part, since,
                      a.steps.empty() ? nullptr : &a.steps, std::move(a.last_ends).value_or(ended_lines())),
      a.queue,
      w.what().msg.id,
      same_as(*a.queue, w.what()),
      ran,
      a.since};
  checkpoints_.add_records(p.plan.what, a);
  if (a.has_waited) mark_as_waited(p.plan.what.publish, now);
  if (p.plan.unknown_task) ask_for_tasks();
  if (p.plan.known_elsewhere) queues_.pass_turn(*a.queue);
  if (late_.applies(a)) {
    p.succeeded_once = std::make_shared<const message>(w.what().msg);
    p.succeeded_at = c_.events.now();
  }
  if (a.is_lost()) return late_.keep(std::move(p), false);
  settler_.settle(std::move(p));
}

void tracker::on_settled(pending_settlement&& p, bool stored, std::uint32_t held, loop::clock::time_point now) {
  limited_.forget(p.plan.what.token, p.parks);
  lost_.end_move(p.plan.what.token, [this] { admit_waiting(); });
  if (stored) {
    if (!p.message_id.empty()) settled_ids_.add(p.message_id, p.same);
    lost_.forget(p.message_id);
    if (p.lines > 0) sharing_.on_settled(*p.queue, held, p.since, now);
  }
  if (p.succeeded_once) late_.keep(std::move(p), stored);
}

void tracker::ask_for_tasks() {
  if (std::exchange(tasks_asked_, true)) return;
  c_.broker.control().known(kReportWorker, "", [this](const std::vector<report>& workers, const maybe_failure& why) {
    c_.events.after(c_.settings.ask_again, [this] { tasks_asked_ = false; });
    if (why) return;
    std::string tasks;
    for (const report& each : workers) {
      if (const auto known = tasks_of_live_worker(each.body)) tasks += (tasks.empty() ? "" : ", ") + *known;
    }
    c_.settings.settling.known_tasks = std::move(tasks);
  });
}

// ---- deliveries that do not run to their end ----

void tracker::on_lost(consumed_queue& queue, const std::vector<delivery_token>& tokens) {
  if (tokens.empty()) return;
  c_.log.log(LEVERET_WARNING, "deliveries_lost", {},
             std::to_string(tokens.size()) + " of " + queue.name + "; they will be handed out again");
  sharing_.on_unclean_end(queue);
  for (const delivery_token token : tokens) {
    if (repeated_.on_lost(token)) {
      c_.events.post([this] { look_for_ends(); });
      continue;
    }
    if (limited_.on_lost(token) || returned_.on_lost(token) || quarantine_.on_lost(token) ||
        lost_.drop_waiting(token)) {
      continue;
    }
    const auto found = held_.find(token);
    found == held_.end() ? settler_.on_lost(token) : lost_.lose(found->second);
  }
}

void tracker::on_paused(consumed_queue& queue) {
  for (const auto& each : lost_.take_waiting(&queue)) give_back(queue, each.what, false);
  std::vector<delivery_token> tokens;
  for (const auto& [token, a] : held_) {
    if (a.queue == &queue && a.starts_jobs() && (a.collected || a.running->has_unstarted())) tokens.push_back(token);
  }
  // Starts with the last one, because RabbitMQ puts each released message in front.
  std::sort(tokens.rbegin(), tokens.rend());
  for (const delivery_token token : tokens) give_back_unstarted(held_.at(token), false);
}

void tracker::give_back_unstarted(held_delivery& a, bool republish) {
  if (a.queue->ordered) return a.running->wind_down();
  a.unstarted = republish ? unstarted_jobs::republished : unstarted_jobs::released;
  // A short wait is not worth writing the message again. A worker that yields its queue could not store it.
  a.has_waited =
      a.batch_wait > c_.settings.long_job && c_.events.now() - a.since >= a.batch_wait && !queues_.is_yielded(*a.queue);
  checkpoints_.split(a);
}

void tracker::give_back_whole(const held_delivery& a) {
  delivery d = a.running->what();
  d.token = a.running->token();
  if (!a.marked && !a.has_waited) return give_back(*a.queue, d, a.unstarted == unstarted_jobs::republished);
  // A job with the mark of its begin has not begun after all, so it continues without that mark.
  planned plan = c_.can.is_database ? plan_pass_on(d) : plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner);
  if (a.has_waited) mark_as_waited(plan.what.publish, c_.events.wall());
  c_.can.is_database ? settler_.settle({std::move(plan), a.queue}) : settler_.move_on(*a.queue, d, std::move(plan));
}

void tracker::give_back(consumed_queue& queue, const delivery& d, bool republish) {
  // A message that this worker has released before is published again, so that no other worker sees several returns.
  if (!settler_.give_back(queue, d, republish || d.redelivered)) return lost_.forget(d.msg.id);
  if (c_.can.release_counts_as_return && !starts_once(d.msg)) lost_.excuse(d.msg.id);
}

// ---- stopping ----

void tracker::stop(std::function<void()> drained) {
  c_.stopping = true;
  drained_ = std::move(drained);
  queues_.stop();
  pulls_.stop();
  settler_.plan_flush();
  limited_.park_next();
  quarantine_.look();
  for (auto& [token, a] : held_) {
    a.running->wind_down();
    if (!a.queue->ordered && !a.is_lost()) checkpoints_.split(a);  // other jobs need not wait for the running ones
  }
  // Set last, so that a handler that returns because of it finds no further job to start.
  stopping_flag_.store(true, std::memory_order_release);
  for (const auto& [queue, d] : lost_.take_waiting()) give_back(*queue, d, false);
  c_.events.post([this] { check_drained(); });
}

void tracker::abandon() {
  for (auto& [token, a] : held_) {
    if (!a.is_lost() && starts_once(a.running->what().msg) && !a.running->running_lines(1).empty()) {
      lost_.give_up(a);  // it has begun and must not begin again
      planned plan = plan_crashed(a.running->what(), 1, c_.returner);
      plan.what.token = token;
      settler_.settle({std::move(plan), a.queue});
    }
    a.running->abandon_running();
  }
}

void tracker::look_for_ends() {
  limited_.park_next();
  quarantine_.look();
  check_drained();
  burst_.check_soon();
}

void tracker::check_drained() {
  if (c_.stopping && drained_ && queues_.unsubscribed() && idle()) std::exchange(drained_, nullptr)();
}

// ---- for reports ----

std::vector<running_job> tracker::running(std::size_t most) {
  std::vector<delivery_token> tokens;
  tokens.reserve(held_.size());
  for (const auto& each : held_) tokens.push_back(each.first);
  std::sort(tokens.begin(), tokens.end());
  std::vector<running_job> jobs;
  for (const delivery_token token : tokens) {
    if (jobs.size() >= most) break;
    held_delivery& a = held_.at(token);
    const unix_ms since =
        c_.events.wall() - std::chrono::duration_cast<std::chrono::milliseconds>(c_.events.now() - a.since).count();
    for (const std::uint32_t line : a.running->running_lines(most - jobs.size())) {
      jobs.push_back(reader_.read(a.running->what().msg.id, a.running->line(line), line));
      jobs.back().since = since;
      if (is_known_by_reports(c_, a.running->what().msg)) a.reported.insert(line);
    }
  }
  return jobs;
}

std::vector<held_jobs> tracker::held() {
  // Finding cancelled jobs reads each line, which is not worth it for a message that is about to end.
  constexpr std::chrono::milliseconds kSlow{400};
  std::map<std::string_view, held_jobs> by_queue;
  for (const auto& [token, a] : held_) {
    const work& w = *a.running;
    std::vector<std::uint32_t> running = w.running_lines(w.lines());
    std::sort(running.begin(), running.end());
    held_jobs& sum = by_queue[a.queue->name];
    sum.running += running.size();
    const job_control* const control = c_.events.now() - a.since >= kSlow ? c_.settings.settling.control : nullptr;
    for (const std::uint32_t line : w.unended()) {
      if (std::binary_search(running.begin(), running.end(), line)) continue;
      ++(is_cancelled(w, line, control, c_.returner) ? sum.cancelled : sum.waiting);
    }
  }
  std::vector<held_jobs> all;
  all.reserve(by_queue.size());
  for (const auto& [queue, sum] : by_queue)
    all.push_back({std::string(queue), sum.waiting, sum.running, sum.cancelled});
  return all;
}

}  // namespace leveret::core
