#include "transports/sqlite/writer/deliveries.hpp"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

#include "transports/in_place.hpp"
#include "transports/sqlite/writer/calls.hpp"

namespace leveret::core::sqlite {

namespace {

// The bodies of one batch of deliveries. The pool starts with the first batch while the next one is read, which runs a
// tenth more jobs a second than with 4 MiB, because the pool has nothing to do right after a commit.
constexpr std::size_t kReadBytes = 512u << 10;
// Handing over less takes less time than waking the loop for it.
constexpr std::size_t kShortBytes = 4u << 10;

}  // namespace

void deliveries::add(const leased& one) {
  held_.emplace(++last_token_, one);
  unread_.push_back({one, last_token_});
}

void deliveries::deliver() {
  while (!unread_.empty() && !file_.status.is_paused()) {
    std::vector<unread> batch;
    std::vector<lease> leases;
    std::size_t bytes = 0;
    while (!unread_.empty() && (batch.empty() || bytes < kReadBytes)) {
      const unread c = unread_.front();
      unread_.pop_front();
      if (!subs_.at(c.sub).active) {  // unsubscribed in the meantime: no consumer will settle it
        give_back_later(c.token);
        continue;
      }
      bytes += static_cast<std::size_t>(c.l.bytes);
      leases.push_back(c.l);
      batch.push_back(c);
    }
    std::vector<message> bodies;
    try {
      const snapshot reading(file_.db);
      bodies = file_.db.read_bodies(leases);
    } catch (const database_error& e) {
      file_.status.fail(e);
      unread_.insert(unread_.begin(), batch.begin(), batch.end());
      return;
    }
    for (std::size_t i = 0; i < batch.size(); ++i) {
      const subscription& s = subs_.at(batch[i].sub);
      delivery d;
      d.token = batch[i].token;
      d.msg = std::move(bodies[i]);
      d.msg.queue = s.queue;
      d.returns = static_cast<std::int32_t>(batch[i].l.returns);
      d.redelivered = batch[i].l.returns > 0;
      auto task = [events = s.events, d = std::move(d)]() mutable { events->on_delivery(std::move(d)); };
      bytes < kShortBytes ? file_.out.post_short(std::move(task)) : file_.out.post(std::move(task));
    }
    file_.out.flush();
  }
}

void deliveries::lose_everything() {
  for (const unread& one : std::exchange(unread_, {})) forget(one.token);  // no consumer knows of them
  give_backs_.clear();
  std::map<subscription_id, std::vector<delivery_token>> lost;
  for (const auto& [token, h] : held_) lost[h.sub].push_back(token);
  for (auto& [id, tokens] : lost) {
    const auto events = subs_.at(id).events;
    std::sort(tokens.begin(), tokens.end());
    for (const delivery_token token : tokens) forget(token);
    if (events->on_lost) file_.out.post([events, all = std::move(tokens)] { events->on_lost(all); });
  }
  subs_.note_rings(kAllInterests);
}

void deliveries::step(settle_op& op) {
  op.outcomes.clear();
  std::vector<message> notices;
  for (settlement& s : op.settlements) {
    op.outcomes.push_back(settle_one(s));
    if (op.outcomes.back().status != settle_status::settled) continue;
    notices.insert(notices.end(), s.notices.begin(), s.notices.end());
  }
  add_notices(file_.db, std::move(notices), file_.events.wall());
}

settle_outcome deliveries::settle_one(settlement& s) {
  const auto found = held_.find(s.token);
  if (found == held_.end() || ended_.count(s.token) != 0) {
    return {settle_status::fenced, "the delivery was settled, released or lost before"};
  }
  const leased& h = found->second;
  const auto end = [&](settle_status status, const std::string& why) -> settle_outcome {
    subs_.free_room(h);
    ended_.insert(s.token);
    return {status, why};
  };
  for (const message& m : s.publish) {
    // The consumer keeps the delivery and may settle it in another way. A message that grew past the limit (a retry
    // with its errors) is stored anyway, because its jobs would otherwise run again and again.
    if (m.id.empty()) return {settle_status::failed, "cannot settle: a message for \"" + m.queue + "\" has no id"};
    if (file_.db.find_queue(m.queue)) continue;
    return {settle_status::failed, no_queue("settle: cannot publish to", m.queue, file_.at.path).text};
  }
  lease l = current_lease(s.token);
  const std::int64_t place = l.seq;
  const message* const in_place = message_in_place(s, subs_.at(h.sub).queue);
  const bool part = !s.final && !s.publish.empty();
  const std::uint64_t freed = s.final || part ? static_cast<std::uint64_t>(l.bytes) + kRowBytes : 0;
  if (!fit_to_disk(file_.db, s, freed)) return {settle_status::failed, no_room(file_.at.path).text};
  const bool ours = s.final ? file_.db.end(owner_.key(), l)
                    : part  ? file_.db.replace(owner_.key(), l, s.publish.front(), in_place != nullptr)
                            : file_.db.holds(owner_.key(), l);
  if (!ours) return end(settle_status::fenced, "the delivery was lost and is another consumer's");
  // add_effects then ignores this message, because its id exists.
  if (in_place != nullptr) file_.db.publish(*in_place, l.queue, file_.events.wall(), place);
  add_effects(file_.db, s, part ? 1 : 0, file_.events.wall());
  if (part) replaced_[s.token] = l;
  return s.final ? end(settle_status::settled, {}) : settle_outcome{settle_status::settled, {}};
}

const lease& deliveries::current_lease(delivery_token token) const {
  const auto found = replaced_.find(token);
  return found != replaced_.end() ? found->second : held_.at(token).l;
}

void deliveries::step(release_op& op) {
  for (const delivery_token token : op.tokens) {
    const auto found = held_.find(token);
    if (found == held_.end() || ended_.count(token) != 0) continue;
    file_.db.give_back(owner_.key(), current_lease(token), false);
    subs_.free_room(found->second);
    ended_.insert(token);
  }
}

void deliveries::give_back_later(delivery_token token) {
  const auto found = held_.find(token);
  if (found == held_.end()) return;
  give_backs_.push_back(found->second.l);
  forget(token);
}

void deliveries::give_back() {
  for (const lease& l : give_backs_) file_.db.give_back(owner_.key(), l, false);
}

void deliveries::committed() {
  for (const auto& [token, l] : replaced_) {
    leased& h = held_.at(token);
    subs_.replace(h, l);
    h.l = l;
  }
  for (const delivery_token token : ended_) forget(token);
  replaced_.clear();
  ended_.clear();
  give_backs_.clear();
}

void deliveries::rolled_back() {
  replaced_.clear();
  ended_.clear();
}

void deliveries::forget(delivery_token token) {
  if (const auto gone = held_.extract(token)) subs_.remove(gone.mapped());
}

}  // namespace leveret::core::sqlite
