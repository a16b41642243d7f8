#include "transports/postgresql/driver/consumer.hpp"

#include <unistd.h>

#include <algorithm>
#include <charconv>
#include <chrono>
#include <optional>
#include <unordered_map>
#include <utility>

#include "message/queue_names.hpp"
#include "transports/postgresql/client/lost_clients.hpp"
#include "transports/postgresql/client/message_rows.hpp"

namespace leveret::core::postgresql {
namespace {

using std::chrono::milliseconds;

/// While notifications cannot be relied on.
constexpr milliseconds kLookEvery{500};
constexpr milliseconds kLookThroughPooler{100};
/// Workers ask their transport for facts twice a second.
constexpr milliseconds kFactsAreRead{700};
/// For so long, senders leave out the notifications for a queue that is followed.
constexpr milliseconds kLookOften{20};
constexpr milliseconds kLookOftenFor{200};
constexpr milliseconds kLookSoonest{2};
/// Each beat looks for dead owners and for messages that were missed. So the more owners there are, the rarer it can
/// be.
constexpr milliseconds kBeatForEachOwner{500};
constexpr milliseconds kShortestBeat{1000};
constexpr milliseconds kLongestBeat{5000};
/// A beat that is later than this means that the server, the network or this process was away.
constexpr milliseconds kAway{1500};
/// If the broker next to this store is slower, missed owners are removed without its answer.
constexpr milliseconds kAwaitVouching{8000};
/// Places rely on transaction ids. Starting again from time to time repairs whatever made them wrong unnoticed.
constexpr milliseconds kForgetPlacesEvery{60'000};
/// A program gives up its own connection after so long a silence. Its locks are free before its jobs start elsewhere.
constexpr milliseconds kClientIsLost{15'000};
constexpr milliseconds kEndLostClientsEvery{10'000};
/// For workers that do not keep the time. They may have another role than those that do.
constexpr milliseconds kEndLostClientsRarely{60'000};
constexpr milliseconds kNoteConsumersEvery{50};
constexpr milliseconds kRetryConsumer{200};
constexpr std::int64_t kCancelledPage = 5000;
/// The bodies that are read at a time. The pool starts with the first ones while the next ones are read.
constexpr std::int64_t kBodyBytes = 512 << 10;

}  // namespace

bool consumer::command(std::function<void()> run) {
  return driver_.hand_in([this, run = std::move(run)]() mutable { commands_.push_back(std::move(run)); });
}

void consumer::subscribe(subscription_id id, const std::string& queue, window w, subscriber events) {
  const subscription s{queue, is_ordered(queue) ? std::string(unordered_queue(queue)) : std::string(), w,
                       std::make_shared<subscriber>(std::move(events))};
  if (command([this, id, s] { new_subs_.emplace(id, s); }) || !s.events->on_ended) return;
  driver_.events().post([s, why = driver_.closed("consume \"" + queue + "\"")] { s.events->on_ended(why); });
}

void consumer::resize(subscription_id id, window w) {
  static_cast<void>(command([this, id, w] {
    for (auto* const all : {&subs_, &new_subs_}) {
      const auto found = all->find(id);
      if (found == all->end()) continue;
      found->second.w = w;
      found->second.may_take = true;
    }
  }));
}

void consumer::unsubscribe(subscription_id id, const transport::done& then) {
  const auto run = [this, id, then] {
    end_subscription(id, std::nullopt);
    driver_.events().post([then] { then(std::nullopt); });
  };
  if (!command(run)) driver_.events().post([then, why = driver_.closed("unsubscribe")] { then(why); });
}

void consumer::watch_cancelled(std::function<void(cancelled_job)> on_cancelled, const transport::done& then) {
  const auto run = [this, on_cancelled = std::move(on_cancelled), then] {
    on_cancelled_ = on_cancelled;
    catching_up_.push_back(then);
  };
  if (!command(run)) driver_.events().post([then, why = driver_.closed("watch for cancelled jobs")] { then(why); });
}

void consumer::end_subscription(subscription_id id, const maybe_failure& why) {
  auto& all = new_subs_.count(id) != 0 ? new_subs_ : subs_;
  const auto found = all.find(id);
  if (found == all.end() || !std::exchange(found->second.is_active, false)) return;
  const subscription& s = found->second;
  if (why && s.events->on_ended) driver_.events().post([events = s.events, why = *why] { events->on_ended(why); });
  const auto [first, last] = subs_by_queue_.equal_range(s.queue);
  const auto entry = std::find_if(first, last, [id](const auto& each) { return each.second == id; });
  if (entry != last) subs_by_queue_.erase(entry);
  consumers_changed_ = is_owner_;
  if (s.messages == 0) all.erase(found);
}

void consumer::hear(const std::string& text) {
  if (constexpr std::string_view kFact = "!fact "; text.rfind(kFact, 0) == 0) {
    std::from_chars(text.data() + kFact.size(), text.data() + text.size(), last_fact_);
  } else if (text.rfind("!cancelled ", 0) == 0) {
    has_cancellations_ = true;
  } else if (text == kCallerWaits) {
    gathering_.hurry(driver_.now());
  } else if (text == "!owner") {  // it may have kept the time, or have been woken last
    beat_at_ = std::min(beat_at_, driver_.now() + kLookOften);
  } else {
    const wakeup w(text);
    const auto [first, last] = subs_by_queue_.equal_range(w.queue);
    const auto part = subs_by_queue_.lower_bound(w.followed);
    const bool has_part =
        !w.followed.empty() && part != subs_by_queue_.end() && (part->first + '.').rfind(w.followed + '.', 0) == 0;
    const bool is_urgent = w.queue.empty() || w.owner == driver_.id() || has_part || (w.queue == "!due" && keeps_time_);
    if ((!is_urgent && first == last) || !wakeups_.hear(w, driver_.now())) return;
    if (gathering_.is_on() && w.owner == 0 && first != last && subs_.at(first->second).is_emptied) return;
    must_look_ = must_look_ || is_urgent;
    for (auto each = first; each != last; ++each) subs_.at(each->second).is_woken = true;
  }
}

consumer::knowledge consumer::known(const session& db) const {
  if (!may_rest_ || joined_in_ != db.id() || !on_cancelled_ || driver_.now() > beat_at_ + kAway) return {};
  return {last_fact_, held_.empty() ? joins_ : 0};
}

time_point consumer::prepare() {
  for (; !commands_.empty(); commands_.pop_front()) commands_.front()();
  for (const std::string& text : driver_.take_woken()) hear(text);
  // A settlement that is certainly too late needs no server.
  for (auto e = endings_.begin(); e != endings_.end();) {
    const auto it = e++;
    if (held_.count(it->what.token) != 0) continue;
    answer(it, {settle_status::fenced, "the delivery was settled, released or lost before"});
  }
  const bool is_urgent = !new_subs_.empty() || !unread_.empty() || !catching_up_.empty();
  if (!is_urgent && !is_owner_ && !on_cancelled_) return kNever;
  const time_point consumers = consumers_changed_ ? note_consumers_at_ : kNever;
  return std::max(retry_at_,
                  is_urgent ? time_point() : std::min({next_look(), next_round(), consumers, wakeups_.next_pass()}));
}

void consumer::work(session& db) {
  try {
    db.listen();
    is_direct_ = db.is_direct();
    if (driver_.now() >= ended_lost_clients_ + (keeps_time_ ? kEndLostClientsEvery : kEndLostClientsRarely)) {
      ended_lost_clients_ = driver_.now();
      end_lost_clients(db.raw(), driver_.at().schema, kClientIsLost);
    }
    check_new_subscriptions(db);
    // A worker joins even if all its queues are paused, because only owners remove the dead ones.
    while ((is_owner_ || !subs_.empty() || on_cancelled_) && joined_in_ != db.id()) join(db);
    if (consumers_changed_ && note_consumers_at_ <= driver_.now()) note_consumers(db);
    const bool has_round = next_look() <= driver_.now() && look(db);
    if (!has_round && joined_in_ == db.id() && next_round() <= driver_.now()) round(db);
    read_cancelled(db);
    if (joined_in_ == db.id()) deliver(db);
    while (const std::optional<wakeups::pass> p = wakeups_.take_pass(driver_.now())) {
      const auto sub = subs_by_queue_.find(p->queue);
      const std::int64_t place = sub == subs_by_queue_.end() ? 0 : subs_.at(sub->second).place;
      if (place != kNoPlace) db.call_newer("v1_pass_on", {driver_.id(), word{p->queue}, place, p->passes});
    }
    if (retry_at_ != time_point()) driver_.set_health(health_state::connected, {});
    retry_at_ = {};
  } catch (const sql_error& e) {
    retry_at_ = driver_.now() + kRetryConsumer;
    const failure why = explain(e, "take jobs", driver_.at());
    driver_.set_health(health_state::blocked, why.text);
    if (!e.is_denied()) return;
    for (const transport::done& then : std::exchange(catching_up_, {}))
      driver_.events().post([then, why] { then(why); });
    for (const auto& [queue, id] : std::multimap(subs_by_queue_)) end_subscription(id, why);
  }
}

void consumer::check_new_subscriptions(session& db) {
  while (!new_subs_.empty()) {
    const auto& [id, s] = *new_subs_.begin();
    if (!db.has_queue(s.queue)) {
      end_subscription(id, no_queue("consume \"" + s.queue + "\"", driver_.at()));
      continue;
    }
    subs_by_queue_.emplace(s.queue, id);
    subs_.insert(new_subs_.extract(new_subs_.begin()));
    consumers_changed_ = true;
  }
}

void consumer::join(session& db) {
  array messages(array::of::numbers);
  for (const auto& [token, l] : held_) messages.add(l.msg);
  is_owner_ = true;
  const transport_limits& lim = driver_.lim();
  const rows found = db.call("v1_join", {driver_.id(), db.id(), db.is_direct(), std::int64_t{lim.lease.count()},
                                         std::int64_t{::getpid()}, lim.client_name, messages});
  constexpr std::int64_t kEnded = -1;
  std::unordered_map<std::int64_t, std::int64_t> steps;
  for (const row& each : found) steps[each.number(0)] = each.is_null(1) ? kEnded : each.number(1);

  for (auto e = endings_.begin(); e != endings_.end();) {
    const auto it = e++;
    if (!std::exchange(it->is_sent, false)) continue;
    const lease& l = held_.at(it->what.token);
    const auto now = steps.find(l.msg);
    const bool is_held = now != steps.end() && now->second != kEnded;
    const bool was_stored = it->is_release   ? !is_held
                            : it->what.final ? now != steps.end() && !is_held
                                             : is_held && now->second > l.steps;
    if (was_stored) on_stored(it);
  }
  std::map<std::shared_ptr<subscriber>, std::vector<delivery_token>> lost;
  bool gives_back = false;
  for (const auto& [token, l] : std::map(held_)) {
    if (const auto now = steps.find(l.msg); now != steps.end() && now->second != kEnded) {
      if (!l.is_batch || now->second >= l.steps) continue;
      // The server has lost checkpoints. The next one would remove their jobs, without their results and retries.
      gives_back = true;
    }
    if (l.is_delivered) lost[subs_.at(l.sub).events].push_back(token);
    forget(token);
  }
  for (auto& [events, tokens] : lost) {
    if (events->on_lost)
      driver_.events().post([events = events, tokens = std::move(tokens)] { events->on_lost(tokens); });
  }
  if (gives_back) return;  // by the next join, which does not name them
  joined_in_ = db.id();
  if (joins_++ > 0) read_cancelled_ = 0;  // another server may give their numbers to other cancellations
  consumers_changed_ = true;
  looked_in_ = 0;
  forget_places_at_ = note_consumers_at_ = {};
}

void consumer::note_consumers(session& db) {
  array names(array::of::words);
  for (const auto& [queue, id] : subs_by_queue_) names.add(word{queue});
  db.call("v1_consume", {driver_.id(), names});
  consumers_changed_ = false;
  must_look_ = true;  // until now, senders could not name it for its new queues
  note_consumers_at_ = driver_.now() + kNoteConsumersEvery;
}

time_point consumer::next_look() const {
  if (must_look_ || looked_in_ != driver_.session_id()) return {};
  time_point next = is_owner_ ? beat_at_ : kNever;
  for (const auto& [id, s] : subs_) {
    // With a backlog it never has room between two rounds, but messages may have returned in front of its place.
    if (s.is_woken && s.place != kNoPlace) next = std::min(next, looked_ + kLookEvery);
    if (!s.has_room()) continue;
    if (s.is_woken) return {};
    if (s.place != kNoPlace && looked_ < s.waits_since + kOverdue) next = std::min(next, s.waits_since + kOverdue);
  }
  const bool is_notified = is_direct_ && may_rest_;
  if (keeps_time_ || !is_notified) next = std::min(next, std::max(due_at_, looked_ + kLookSoonest));
  if (gathering_.is_on()) return std::min(next, gathering_.until());
  loop::clock::duration pause = driver_.at().poll;
  if (pause.count() == 0) pause = is_direct_ ? kLongestBeat : kLookThroughPooler;
  if (is_direct_ && !may_rest_) pause = std::min<loop::clock::duration>(pause, kLookEvery);
  // A commit without a notification may take any time.
  const loop::clock::duration followed = looked_ - wakeups_.follows_since();
  pause = has_cancellations_ ? kLookOften : std::clamp<loop::clock::duration>(2 * followed, kLookOften, pause);
  // The next message often follows soon, and without a notification.
  if (looked_ < emptied_ + kLookOftenFor && must_poll_) {
    pause = std::clamp<loop::clock::duration>((looked_ - emptied_) / 2, kLookSoonest, kLookOften);
  }
  return std::min(next, looked_ + pause);
}

bool consumer::look(session& db) {
  const time_point now = driver_.now();
  const milliseconds lease_time = driver_.lim().lease;
  if (now >= forget_places_at_) {
    forget_places_at_ = now + kForgetPlacesEvery;
    seen_.clear();
    first_due_ = INT64_MIN;
    for (auto& [id, s] : subs_) s.place = 0;
  }
  // Whatever kept this consumer away may still keep others away.
  if (beat_at_ != time_point() && now > beat_at_ + kAway) {
    judge_from_ = std::max(judge_from_, now + std::min<loop::clock::duration>(3 * (now - looked_), lease_time));
  }
  // A little early, so that the beat shares a look that is due anyway.
  const bool beats = is_owner_ && (now >= beat_at_ - kLookThroughPooler || looked_in_ != db.id());
  const planned_look plan{{"v1_news",
                           {driver_.id(), db.id(), db.database(), db.server(), seen_, is_owner_ ? first_due_ : kNoPlace,
                            beats, now >= std::max(judge_from_, vouched_by_)},
                           statement::effect::writes,
                           true},
                          now,
                          beats};
  const bool is_current = may_rest_ && joined_in_ == db.id() && looked_in_ == db.id() && !seen_.empty();
  const auto is_woken = [](const auto& each) { return each.second.is_woken && each.second.has_room(); };
  bool wants_round = gathering_.is_on() || next_round() <= now || std::any_of(subs_.begin(), subs_.end(), is_woken);
  // Hosted poolers bill traffic, and the names of the columns are most of an answer. So it asks whether there is news.
  if (is_current && !is_direct_ && was_quiet_ && !wants_round && !beats && !must_look_) {
    const std::optional<rows> any =
        db.call_newer("v1_news", plan.news.arguments,
                      "its_queue IS NOT NULL OR again OR (coalesce(place, " + std::to_string(kNoPlace) +
                          "), last_cancelled, last_fact) <> (" + std::to_string(first_due_) + ", " +
                          std::to_string(last_cancelled_) + ", " + std::to_string(last_fact_) + ")");
    if (any && any->size() == 0 && now < due_at_) {
      looked_ = now;
      for (auto& [id, s] : subs_) s.may_take = true;
      return false;
    }
    wants_round = true;
  }
  if (is_current && wants_round && has_full_round_ && (is_direct_ || now - looked_ <= kFactsAreRead)) {
    round(db, &plan);
    return true;
  }
  const std::optional<rows> newer = db.call_newer("v1_news", plan.news.arguments);
  on_look(db, plan, newer ? *newer : db.call("v1_look", plan.news.arguments), newer.has_value());
  return false;
}

void consumer::on_look(session& db, const planned_look& plan, const rows& news, bool is_newer) {
  const time_point now = plan.at;
  was_quiet_ = news.size() == 1;
  gathering_.on_look();
  // A queue may have been paused long ago. The worker must read that before it gets messages.
  if (!is_direct_ && is_newer && last_fact_ != 0 && last_fact_ != news.last().number(7) &&
      now - looked_ > kFactsAreRead) {
    take_from_ = now + kFactsAreRead;
  }
  looked_ = now;
  looked_in_ = db.id();
  if (is_owner_) db.keep_alive(driver_.id());
  has_cancellations_ = false;
  for (const row& each : news) {
    if (each.is_null(0) || subs_by_queue_.count(each.text(0)) == 0) continue;
    lower_places(each.text(0), each.number(1));
    wakeups_.on_news(each.text(0), now);
  }
  for (auto& [id, s] : subs_) {
    s.may_take = true;
    s.is_woken = false;
  }
  const row& rest = news.last();
  last_fact_ = is_newer ? rest.number(7) : 0;
  if (plan.beats) {
    milliseconds pause = kShortestBeat;
    const bool has_missed = std::exchange(misses_, on_missed_ && is_newer && rest.flag(11));
    if (misses_ && !has_missed) vouched_by_ = now + kAwaitVouching;
    if (misses_) driver_.events().post(on_missed_);
    may_rest_ = is_newer && rest.flag(8);
    if (may_rest_) {
      const milliseconds chosen = driver_.at().poll;
      keeps_time_ = rest.flag(10);
      pause = is_direct_ && chosen.count() != 0 ? chosen : std::max(chosen, rest.number(9) * kBeatForEachOwner);
      if (rest.flag(11)) pause = kShortestBeat;
      cleaner_.on_cleaned(milliseconds(rest.number(3) - rest.number(12)));
    }
    beat_at_ = now + std::min(std::clamp(pause, kShortestBeat, kLongestBeat), driver_.lim().lease / 4);
  }
  must_poll_ = !is_direct_ || !may_rest_ || now - wakeups_.follows_since() < 2 * kLookOften;
  first_due_ = rest.is_null(1) ? kNoPlace : rest.number(1);
  const milliseconds until_due(std::min(first_due_, rest.number(3) + kForgetPlacesEvery.count()) - rest.number(3));
  due_at_ = driver_.now() + std::max(until_due, milliseconds(0));
  if (is_owner_) seen_ = rest.text(2);
  last_cancelled_ = rest.number(4);
  if (!rest.flag(5)) joined_in_ = 0;
  must_look_ = !rest.flag(5) || rest.flag(6);
}

void consumer::read_cancelled(session& db) {
  if (!on_cancelled_ || (catching_up_.empty() && read_cancelled_ >= last_cancelled_)) return;
  for (bool more = true; more;) {
    std::vector<cancelled_job> jobs;
    for (const row& each : db.call("v1_cancelled", {read_cancelled_, kCancelledPage})) {
      read_cancelled_ = each.number(0);
      jobs.push_back({each.text(1), each.flag(2), each.number(3), read_cancelled_});
    }
    more = jobs.size() == kCancelledPage;
    driver_.events().post([on = on_cancelled_, jobs = std::move(jobs)]() mutable {
      for (cancelled_job& job : jobs) on(std::move(job));
    });
  }
  read_cancelled_ = std::max(read_cancelled_, last_cancelled_);
  for (const transport::done& then : std::exchange(catching_up_, {})) {
    driver_.events().post([then] { then(std::nullopt); });
  }
}

// One batch of bodies, so that settlements need not wait for the others.
void consumer::deliver(session& db) {
  array messages(array::of::numbers);
  std::size_t count = 0;
  std::int64_t bytes = 0;
  bool must_read = false;
  for (; count < unread_.size() && bytes < kBodyBytes; ++count) {
    const auto l = held_.find(unread_[count]);
    if (l == held_.end() || l->second.unread) continue;
    must_read = true;
    messages.add(l->second.msg);
    bytes += l->second.bytes;
  }
  if (count == 0) return;
  db.keep_alive(driver_.id());
  db.expect_bytes(static_cast<std::size_t>(bytes));
  std::unordered_map<std::int64_t, message> bodies;
  for (const row& each : must_read ? db.call("v1_bodies", {messages}) : rows())
    bodies.emplace(each.number(0), read_message(each));
  std::vector<std::pair<std::shared_ptr<subscriber>, delivery>> all;
  for (; count > 0; --count, unread_.pop_front()) {
    const auto found = held_.find(unread_.front());
    if (found == held_.end()) continue;
    lease& l = found->second;
    const subscription& s = subs_.at(l.sub);
    if (auto brought = std::exchange(l.unread, std::nullopt)) bodies.emplace(l.msg, std::move(*brought));
    const auto body = bodies.find(l.msg);
    if (body == bodies.end() || !s.is_active) {  // without a body, this consumer was taken for dead in the meantime
      endings_.emplace_back().what.token = found->first;
      endings_.back().is_release = true;
      continue;
    }
    l.is_delivered = true;
    l.is_batch = body->second.jobs != 1;
    const auto returns = static_cast<std::int32_t>(std::min<std::int64_t>(l.returns, INT32_MAX));
    all.emplace_back(s.events,
                     delivery{found->first, std::move(body->second), std::nullopt, returns, returns > 0, joins_});
  }
  driver_.events().post([all = std::move(all)]() mutable {
    for (auto& [events, d] : all) events->on_delivery(std::move(d));
  });
}

void consumer::finish(session* db) {
  static_cast<void>(prepare());
  while (!endings_.empty()) answer(endings_.begin(), {settle_status::failed, driver_.closed("settle").text});
  for (const transport::done& then : catching_up_) {
    driver_.events().post([then, why = driver_.closed("watch for cancelled jobs")] { then(why); });
  }
  subs_.merge(new_subs_);
  for (const auto& [id, s] : std::map(subs_)) end_subscription(id, driver_.closed("consume \"" + s.queue + "\""));
  if (db != nullptr && is_owner_) db->call("v1_leave", {driver_.id()});
}

}  // namespace leveret::core::postgresql
