#include "worker/settler.hpp"

#include <algorithm>
#include <iterator>
#include <memory>
#include <string>
#include <utility>

#include "base/faults.hpp"
#include "codec/foreign.hpp"
#include "codec/json_fields.hpp"
#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "settling/ended_jobs.hpp"
#include "settling/job_records.hpp"
#include "settling/redelivery.hpp"
#include "worker/erased_arguments.hpp"
#include "worker/reporting/measures.hpp"

namespace leveret::core {
namespace {

std::string with_task(const failed_line& line, const std::string& text) {
  if (line.task.empty()) return text;
  return "task \"" + line.task + (text.empty() ? "\"" : "\": ") + text;
}

/// Whether none of the delivery's jobs has run, so that another worker can do the same with it.
bool only_moves_jobs(const pending_settlement& p) {
  const settlement& s = p.plan.what;
  return s.final && (p.parks > 0 || (p.lines == 0 && !s.publish.empty()));
}

}  // namespace

// Combines the queue without its shard, because a foreign exchange may send one message to several queues, and the
// text. The text does not count if the id was made for a single publication. Other programs may use the id for what the
// message is about.
std::size_t same_as(const consumed_queue& queue, const delivery& d) {
  const std::size_t where = std::hash<const void*>()(&queue.head()) ^ (d.session << 48U);
  if (const std::string* const send = d.msg.find_header(kHeaderReplaces))
    return where ^ std::hash<std::string>()(*send);
  if (is_unique_id(d.msg.id)) return where;
  std::size_t text = 0;
  for (std::string_view rest = d.msg.data.view(); !rest.empty();) {
    const std::string_view line = json::take_line(rest);
    // A copy may have other AMQP headers, such as those of a trace.
    const std::string_view object = d.msg.jobs == 0 ? wrapped_object(line) : std::string_view();
    text = 31 * text + std::hash<std::string_view>()(object.empty() ? line : object);
  }
  return where ^ text;
}

void settler::settle(pending_settlement&& p) {
  if (queues_.is_yielded(*p.queue) && only_moves_jobs(p)) {
    lost_.erase(p.plan.what.token);
    release(p.plan.what.token);
    const std::uint32_t held = p.queue->held;
    return tell_.on_last(std::move(p), false, held, c_.events.now());
  }
  ++settling_;
  ++p.queue->held;
  if (p.plan.what.final) tell_.before_last(p.plan);
  if (!p.plan.holds.empty()) tell_.on_holds(p.plan);
  add_notices(p.plan);
  enqueue(std::move(p));
}

void settler::add_notices(planned& plan) {
  if (plan.ended.empty()) return;
  const unix_ms now = c_.events.wall();
  std::vector<message> notices = plan.ended.take(now, c_.random);
  copy_to_own_queue(notices, c_.settings.first, now, c_.random);
  std::move(notices.begin(), notices.end(), std::back_inserter(plan.what.notices));
}

const std::string* settler::route_large(settlement& s, const consumed_queue& from) const {
  const std::string* unknown = nullptr;
  const auto route = [&](message& m) {
    const bool large = is_large(m.data.view());
    if (large) m.queue = large_queue(m.queue);
    // A large job that has become small may be the first small one of its priority.
    if ((large || from.large || is_strict_queue(m.queue)) && needs_fact(m.queue) && !queues_.is_announced(m.queue))
      unknown = &m.queue;
  };
  const bool replaces = !s.final && !s.publish.empty();
  if (replaces && from.large) s.publish.front().queue = from.name;
  for (std::size_t i = replaces ? 1 : 0; i < s.publish.size(); ++i) route(s.publish[i]);
  for (message& notice : s.notices) route(notice);
  if (s.gates && !s.gates->parked.empty()) {
    for (parked_message& each : s.changed_gates().parked) route(each.msg);
  }
  return unknown;
}

std::function<pending_settlement()> settler::put_aside(pending_settlement&& p) {
  const auto place = waiting_.emplace(waiting_.end());
  place->push_back(std::move(p));
  return [this, place] {
    pending_settlement taken = std::move(place->front());
    waiting_.erase(place);
    return taken;
  };
}

std::vector<std::string> settler::storing() const {
  std::vector<std::string> ids;
  const auto add = [&ids](const auto& some) {
    for (const pending_settlement& p : some) {
      if (p.plan.what.final && !p.message_id.empty()) ids.push_back(p.message_id);
    }
  };
  std::for_each(waiting_.begin(), waiting_.end(), add);
  add(ready_to_settle_);
  add(window_.kept());
  return ids;
}

void settler::enqueue(pending_settlement&& p) {
  if (const std::string* const unknown = route_large(p.plan.what, *p.queue)) {
    const std::string name = *unknown;
    queues_.announce(name, [this, take = put_aside(std::move(p))](const maybe_failure& why) {
      if (!why) return enqueue(take());
      on_settled(take(), {settle_status::failed, why->text}, c_.events.now());
      tell_.on_answered();
    });
    return;
  }
  ready_to_settle_.push_back(std::move(p));
  plan_flush();
}

void settler::plan_flush() {
  if (flush_posted_) return;
  flush_posted_ = true;
  // After the current task, so that everything that has ended by then shares one transaction.
  c_.events.post_or_run([this] { flush(); });
}

void settler::flush() {
  flush_posted_ = false;
  const settle_window::share share = window_.admit(ready_to_settle_);
  if (ready_to_settle_.empty()) return;
  const auto sent = waiting_.insert(waiting_.end(), std::exchange(ready_to_settle_, {}));
  ready_to_settle_.reserve(sent->size());
  std::vector<settlement> what;
  what.reserve(sent->size());
  for (pending_settlement& p : *sent) {
    if (p.plan.what.final) faults::hit(faults::point::before_settle);
    what.push_back(p.plan.what);
  }
  c_.broker.settle(std::move(what), [this, sent, share](const std::vector<settle_outcome>& outcomes) {
    window_.on_answer(share);
    batch answered = std::move(*sent);
    waiting_.erase(sent);
    const loop::clock::time_point now = c_.events.now();
    for (const pending_settlement& p : answered) ++p.queue->together;
    for (std::size_t i = 0; i < answered.size(); ++i) on_settled(std::move(answered[i]), outcomes[i], now);
    for (const pending_settlement& p : answered) {
      p.queue->together = 0;
      p.queue->last_settled = now;
    }
    tell_.on_answered();
  });
}

void settler::on_settled(pending_settlement&& p, const settle_outcome& outcome, loop::clock::time_point now) {
  const delivery_token token = p.plan.what.token;
  --settling_;
  const std::uint32_t held = p.queue->held--;
  if (!p.plan.what.final) return tell_.on_part(std::move(p), outcome);
  if (outcome.refused && lost_.count(token) == 0) {
    give_up_publish(p.plan, *outcome.refused, outcome.why, c_.returner);
    return settle(std::move(p));
  }
  if (outcome.status == settle_status::failed && lost_.count(token) == 0) {
    // The effects are done and only their record is missing, so trying again is better than running the jobs again.
    c_.log.log(LEVERET_ERROR, "settle_failed", p.message_id, outcome.why + "; tried again");
    return settle_again(std::move(p));
  }
  lost_.erase(token);
  const bool stored = outcome.status == settle_status::settled;
  if (stored) {
    faults::hit(faults::point::after_settle);
    last_settled_ = now;
    count(p);
  } else if (!p.succeeded_once) {
    c_.log.log(LEVERET_WARNING, "settle_fenced", p.message_id,
               outcome.why.empty() ? "this worker no longer holds the message; its jobs may run again" : outcome.why);
  }
  tell_.on_last(std::move(p), stored, held, now);
}

void settler::on_lost(delivery_token token) {
  if (settling_ > 0) lost_.insert(token);
}

void settler::count(const pending_settlement& p) {
  if (!is_notice_queue(p.queue->name)) counts_ += p.plan.counts;
  if (measures* const m = c_.settings.settling.measured) m->count(p.plan, p.queue->name, c_.events.wall());
  last_retry_due_ = std::max(last_retry_due_, p.plan.last_retry_due);
  log_dead(p.plan);
  log_again(p.plan);
}

void settler::settle_again(pending_settlement&& p) {
  ++settling_;
  c_.events.after(c_.settings.settle_retry, [this, take = put_aside(std::move(p))] {
    --settling_;
    settle(take());
  });
}

void settler::log_again(const planned& plan) {
  constexpr std::size_t kMaxLogged = 20;  // a batch may have ten thousand failures
  for (std::size_t i = 0; i < plan.again.size() && i < kMaxLogged; ++i) {
    const failed_line& line = plan.again[i];
    if (line.fate == line_fate::put_back) {
      log_unknown(line, plan.known_elsewhere && !line.task.empty());
      continue;
    }
    const std::int64_t tenths = (line.delay.count() + 50) / 100;
    const std::string next = line.next_retry_count == 0  // the attempt does not count as a failure
                                 ? "the next attempt"
                                 : "attempt " + std::to_string(line.next_retry_count) + " failed, the next one";
    c_.log.log(LEVERET_INFO, "job_retried", line.id,
               next + " begins in " + std::to_string(tenths / 10) + "." + std::to_string(tenths % 10) +
                   " s: " + with_task(line, line.error));
  }
}

// Once for all jobs of a task, because each of them comes back again and again. It is routine while another worker may
// know the task.
void settler::log_unknown(const failed_line& line, bool is_routine) {
  constexpr std::chrono::minutes kAgainAfter{1};
  if (unknown_logged_.empty()) c_.events.after(kAgainAfter, [this] { unknown_logged_.clear(); });
  if (!unknown_logged_.insert(line.task + (is_routine ? "" : "\n")).second) return;
  c_.log.log(is_routine ? LEVERET_INFO : LEVERET_WARNING, "job_returned", line.id,
             line.error + ": it goes back to the queue, for a worker that knows it");
}

void settler::log_dead(const planned& plan) {
  constexpr std::size_t kMaxLines = 20;  // a batch of ten thousand invalid lines is one event
  for (std::size_t i = 0; i < plan.dead.size() && i < kMaxLines; ++i) {
    const failed_line& line = plan.dead[i];
    c_.log.log(LEVERET_WARNING, "job_dead", line.id,
               with_task(line, line.reason.empty() ? line.error : line.reason + ": " + line.error));
  }
  if (plan.dead.size() > kMaxLines) {
    c_.log.log(LEVERET_WARNING, "job_dead", {},
               "and " + std::to_string(plan.dead.size() - kMaxLines) + " more of the same message");
  }
}

void settler::release(delivery_token token) {
  ++releasing_;
  tell_.on_release(token);
  c_.broker.release({token}, [this](const maybe_failure& why) {
    --releasing_;
    if (why) c_.log.log(LEVERET_WARNING, "release_failed", {}, why->text);
    tell_.on_answered();
  });
}

// Where a release counts as a return, a message gets one at most, and after that is published again.
bool settler::give_back(consumed_queue& queue, const delivery& d, bool republish) {
  // In quarantine each return counts as a crash of that very job.
  const bool may_have_begun = starts_once(d.msg) && d.was_returned() && !c_.can.replaces_in_place;
  if (queue.suspects && c_.can.release_counts_as_return && !may_have_begun) {
    move_on(queue, d, plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner));
    return false;
  }
  bool releases = !c_.can.release_counts_as_return || queue.ordered || (!republish && crashes_of(d) == 0);
  if (c_.can.release_counts_as_return && starts_once(d.msg)) {
    // A return tells the next worker that the job may have begun. For an ordered one, the transport notes otherwise.
    releases = may_have_begun || queue.ordered;
  }
  // A new id needs the store. Without it a kill may leave two copies, and each could later get a new id and begin.
  const bool waits_for_store = c_.can.replaces_in_place || starts_once(d.msg);
  if (releases) {
    release(d.token);
  } else if (d.needs_new_ids && (waits_for_store || c_.broker.how_it_is().state == health_state::connected)) {
    move_on(queue, d, plan_return_as_new(d, c_.events.wall(), c_.random, c_.returner));
  } else {
    settle({plan_pass_on(d), &queue});
  }
  return releases;
}

void settler::move_on(consumed_queue& queue, const delivery& d, planned plan) {
  if (c_.keeps_records && !d.msg.reply.empty()) {
    record_moves(plan.what, d.msg, !c_.can.is_database, c_.events.wall(), c_.returner);
    drop_erased_arguments(c_, plan.what.records, nullptr);
  }
  settle({std::move(plan), &queue, d.msg.id, same_as(queue, d)});
}

}  // namespace leveret::core
