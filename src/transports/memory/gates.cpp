#include "transports/memory/gates.hpp"

#include <algorithm>
#include <iterator>
#include <tuple>

#include "base/text.hpp"
#include "codec/child_ends.hpp"
#include "message/ids.hpp"
#include "transports/memory/broker.hpp"
#include "transports/place_at_gate.hpp"

namespace leveret::core::memory {
namespace {

gate* find_gate(gates& all, const std::string& name) {
  const auto found = all.by_name.find(name);
  return found == all.by_name.end() ? nullptr : &found->second;
}

/// The second members of the pairs that begin with `first`.
template <class Second>
std::vector<Second> all_with(const std::set<std::pair<std::string, Second>>& pairs, const std::string& first) {
  std::vector<Second> found;
  for (auto at = pairs.lower_bound({first, {}}); at != pairs.end() && at->first == first; ++at) {
    found.push_back(at->second);
  }
  return found;
}

void set_expiry(gates& all, const std::string& name, gate& g, unix_ms expires) {
  all.by_expiry.erase({g.expires, name});
  g.expires = expires;
  if (expires != 0) all.by_expiry.emplace(expires, name);
}

void remove_gate(gates& all, const std::string& name) {
  const gate& g = all.by_name.at(name);
  all.by_expiry.erase({g.expires, name});
  all.by_job.erase({g.job, name});
  all.by_name.erase(name);
}

void remove_expired(gates& all, unix_ms now) {
  while (!all.by_expiry.empty() && all.by_expiry.begin()->first <= now) {
    const std::string name = all.by_expiry.begin()->second;
    for (const std::string& other : all_with(all.by_job, all.by_name.at(name).job)) {
      if (all.by_name.at(other).owner == name) remove_gate(all, other);
    }
    remove_gate(all, name);
  }
  for (auto each = all.staged.begin(); each != all.staged.end();) {
    each = each->second.expires <= now ? all.staged.erase(each) : std::next(each);
  }
}

gate& keep_gate(gates& all, const kept_gate& kept, unix_ms now) {
  const auto [at, is_new] = all.by_name.try_emplace(kept.gate);
  gate& g = at->second;
  if (is_new) {
    g.job = kept.job;
    g.owner = kept.owner;
    all.by_job.emplace(kept.job, kept.gate);
  }
  if (g.owner.empty()) set_expiry(all, kept.gate, g, std::max(g.expires, now + kept.keep.count()));
  return g;
}

bool is_met(gates& all, const gate_condition& until) {
  const gate* const g = find_gate(all, until.gate);
  if (g == nullptr) return until.entries > 0 && !group_of_gate(until.gate).empty();
  if (until.entries > 0 && g->entries.size() >= until.entries) return true;
  const auto first = g->entries.lower_bound(until.from);
  return first != g->entries.end() && first->first < until.to;
}

/// The number of permits that applies.
std::int64_t most_of(gates& all, const std::string& name, const gate& g) {
  const number_keys at(name);
  const gate* const numbers = g.most == kNoLimit ? nullptr : find_gate(all, at.gate);
  for (const std::string& key : at.keys) {
    if (numbers == nullptr || numbers->entries.count(key) == 0) continue;
    return parse_number<std::uint32_t>(numbers->entries.at(key).value).value_or(g.most);
  }
  return g.most;
}

/// The gate must have a waiting message.
std::uint64_t next_waiting(gate& g) {
  for (const job_priority p : g.order.now()) {
    if (g.ahead.empty() && !g.by_priority[p].empty()) return *g.by_priority[p].begin();
  }
  return *g.ahead.begin();
}

bool was_cancelled(const broker& b, const std::string& job, unix_ms since) {
  const auto found = b.cancelled_at.find(job);
  return found != b.cancelled_at.end() && found->second >= since;
}

bool is_parked(const parked_job& p, unix_ms now) { return p.place->first > now; }

/// One transaction.
class gate_change {
 public:
  gate_change(broker& b, unix_ms now, touched_queues& touched) : b_(b), all_(b.gated), now_(now), touched_(touched) {}

  std::optional<std::string> put(gate_entry entry) {
    gate* const g = find_gate(all_, entry.gate);
    if (g == nullptr) return std::nullopt;
    if (entry.value.empty() && is_numbers_gate(entry.gate)) {
      g->failed -= g->entries.erase(entry.key);
      if (g->entries.empty()) remove_gate(all_, entry.gate);
      return std::nullopt;
    }
    const auto [at, is_new] = g->entries.try_emplace(entry.key);
    if (!is_new && (!at->second.failed || g->sealed)) return at->second.value;
    if (!is_new) --g->failed;
    if (entry.failed) ++g->failed;
    entry.time = now_;
    filled_.insert(entry.gate);
    at->second = std::move(entry);
    return std::nullopt;
  }

  void open(connection& c, const group_opening& opening, gate_answer& answer) {
    std::map<std::uint64_t, message> messages = std::move(all_.staged[opening.group].messages);
    all_.staged.erase(opening.group);
    std::tie(answer.opening, answer.detail) = check(opening, messages);
    if (answer.opening != opening_status::opened) return;
    static_cast<void>(put(opening.step));
    keep_gate(all_, opening.ends, now_).most = opening.children;
    for (auto& [number, m] : messages) publish_staged(c, std::move(m), now_, touched_);
  }

  void give_back(const returned_permit& back) {
    gate* const g = back.hold.count() > 0 ? &all_.by_name[back.gate] : find_gate(all_, back.gate);
    if (g == nullptr || !g->job.empty()) return;
    if (back.most == kNoLimit && g->most != kNoLimit) {
      for (const auto& [ticket, permit] : g->held) end_wait(back.gate, permit.holder);
    }
    if (back.most != 0) g->most = back.most;
    if (back.hold.count() > 0) g->add_rest(now_ + back.hold.count(), most_of(all_, back.gate, *g));
    if (back.plans_again()) plan_again(back.gate, *g);
    limits_.insert(back.gate);
    const auto held = g->held.find(back.ticket);
    if (held == g->held.end()) return;
    const unix_ms until = back.rest.count() > 0 ? now_ + back.rest.count() : held->second.rests_until;
    if (until > now_) g->add_rest(until, held->second.cost);
    g->held_cost -= held->second.cost;
    end_wait(back.gate, held->second.holder);
    g->held.erase(held);
  }

  void park(parked_message p) {
    if (is_there(p)) return drop(p);
    if (const std::optional<claim> key = claim_of(p.msg); key && key->until != held_until::window) {
      b_.claimed.extend(*key, std::min(p.msg.due, now_ + kUnusedGateStays.count()) + kFinishedGateStays.count());
    }
    queue& q = make_queue(b_, p.msg.queue);
    touched_.add(q);
    const bool leaves =
        p.msg.due <= now_ || was_cancelled(b_, p.job, p.since) || (p.ticket.empty() && is_met(all_, p.until));
    auto s = std::make_unique<stored>();
    s->msg = std::move(p.msg);
    if (leaves) s->msg.due = now_;
    const std::uint64_t number = s->parked = ++all_.last_parked;
    if (leaves) leaving_[number] = now_;
    ++q.parked;
    const unix_ms due = s->msg.due;
    all_.parked_by_job.emplace(p.job, number);
    if (!leaves && p.ticket.empty()) all_.conditions.emplace(p.until.gate, number);
    if (!leaves && !p.ticket.empty()) {
      gate& g = all_.by_name[p.until.gate];
      g.most = p.most;
      p.until.entries = p.stored_entries();
      g.begin_wait(number, p.until);
      limits_.insert(p.until.gate);
    }
    all_.parked.emplace(number, parked_job{std::move(p.job), p.since, std::move(p.until), std::move(p.ticket), &q,
                                           q.delayed.emplace(due, std::move(s))});
  }

  void check_limit(const std::string& name) { limits_.insert(name); }

  void leave(std::uint64_t number) { leaving_[number] = now_; }

  void let_out() {
    for (const std::string& name : filled_) {
      for (const std::uint64_t number : all_with(all_.conditions, name)) {
        const parked_job& p = all_.parked.at(number);
        if (is_parked(p, now_) && is_met(all_, p.until)) leave(number);
      }
    }
    for (const std::string& name : limits_) {
      if (gate* const g = find_gate(all_, name)) hand_out_permits(name, *g);
    }
    for (const auto& [number, due] : leaving_) {
      parked_job& p = all_.parked.at(number);
      stored_ptr s = std::move(p.in->delayed.extract(p.place).mapped());
      s->msg.due = due;
      p.place = p.in->delayed.emplace(due, std::move(s));
      touched_.add(*p.in);
    }
  }

 private:
  /// Lets out the holder's message if it waits for the rest of its permit.
  void end_wait(const std::string& name, const permit_holder& holder) {
    for (const std::uint64_t number : all_with(all_.parked_by_job, holder.job)) {
      const parked_job& p = all_.parked.at(number);
      if (is_parked(p, now_) && p.ticket == holder.ticket && p.until.gate == name) leave(number);
    }
  }

  void plan_again(const std::string& name, gate& g) {
    if (g.held_cost + g.resting_cost >= most_of(all_, name, g)) return;
    for (const auto& [ticket, permit] : std::map(g.held)) {
      for (const std::uint64_t number : all_with(all_.parked_by_job, permit.holder.job)) {
        const parked_job& p = all_.parked.at(number);
        if (!is_parked(p, now_) || p.ticket != ticket || p.until.gate != name) continue;
        g.add_rest(permit.rests_until, permit.cost);
        g.held_cost -= permit.cost;
        g.held.erase(ticket);
        g.begin_wait(number, p.until);
        leaving_[number] = kNeverDue;
      }
    }
  }

  /// Gives back the permits that only this copy of a job has.
  void drop(const parked_message& copy) {
    const std::optional<permits> held = copy.ticket.empty() ? permits_of(copy.msg) : std::nullopt;
    if (!held) return;
    for (const std::uint64_t number : all_with(all_.parked_by_job, copy.job)) {
      const std::optional<permits> other = permits_of(all_.parked.at(number).place->second->msg);
      if (other && other->ticket == held->ticket) return;
    }
    for (const std::string& name : held->gates) give_back({name, held->ticket});
  }

  [[nodiscard]] bool is_there(const parked_message& p) const {
    const gate* const g = find_gate(all_, p.until.gate);
    if (g != nullptr && g->held.count(p.ticket) != 0) return true;
    const std::vector<std::uint64_t> same_id = all_with(all_.parked_by_job, p.job);
    return std::any_of(same_id.begin(), same_id.end(), [&](std::uint64_t number) {
      const parked_job& other = all_.parked.at(number);
      return is_parked(other, now_) && other.since == p.since && other.ticket == p.ticket &&
             other.until.gate == p.until.gate;
    });
  }

  [[nodiscard]] std::pair<opening_status, std::string> check(const group_opening& opening,
                                                             const std::map<std::uint64_t, message>& messages) const {
    if (const gate* const steps = find_gate(all_, opening.step.gate)) {
      const auto earlier = steps->entries.find(opening.step.key);
      if (earlier != steps->entries.end()) return {opening_status::earlier, earlier->second.value};
    }
    if (was_cancelled(b_, opening.ends.job, opening.since)) return {opening_status::cancelled, {}};
    if (messages.size() != opening.messages) return {opening_status::incomplete, {}};
    std::set<std::string> keys;
    for (const auto& [number, m] : messages) {
      const std::optional<claim> key = claim_of(m);
      if (key && (b_.claimed.has(key->key, now_) || !keys.insert(key->key).second)) {
        return {opening_status::id_taken, key->job};
      }
    }
    return {opening_status::opened, {}};
  }

  void hand_out_permits(const std::string& name, gate& g) {
    const std::int64_t most = most_of(all_, name, g);
    auto rest = g.resting.begin();
    std::int64_t ignored = 0;
    const auto surplus = [&] { return g.held_cost + g.resting_cost - ignored - most; };
    const auto take = [&](std::int64_t permits) {
      g.resting_cost -= permits;
      rest->second -= permits;
      if (rest->second == 0) rest = g.resting.erase(rest);
    };
    while (!g.waiting.empty() && g.held_cost < most && rest != g.resting.end() && rest->second <= surplus()) {
      if (rest->first <= now_) {
        take(rest->second);
      } else {
        ignored += (rest++)->second;
      }
    }
    while (!g.waiting.empty() && g.held_cost < most) {
      const std::uint64_t number = next_waiting(g);
      const parked_job& p = all_.parked.at(number);
      const std::int64_t cost = std::min<std::int64_t>(p.until.cost(), most);
      const bool fits = g.held_cost + cost <= most;
      if (g.ahead.empty()) fits ? g.order.started() : g.order.stay(p.until.priority());
      if (!fits) break;
      g.held_cost += cost;
      unix_ms rests_until = 0;
      while (rest != g.resting.end() && (surplus() > 0 || (rests_until == 0 && rest->first <= now_))) {
        rests_until = rest->first;
        take(rests_until <= now_ ? rest->second : std::min(rest->second, surplus()));
      }
      g.end_wait(number);
      const unix_ms due = std::max(rests_until, now_);
      held_permit& permit = g.held.try_emplace(p.ticket, held_permit{{}, 0, 0}).first->second;
      g.held_cost -= permit.cost;
      permit = {{p.ticket, p.job, p.in->name, due}, rests_until, cost};
      leaving_[number] = due;
    }
    if (!g.held.empty() || !g.waiting.empty()) {
      set_expiry(all_, name, g, 0);
    } else if (g.resting.empty()) {
      remove_gate(all_, name);
    } else {
      set_expiry(all_, name, g, g.resting.rbegin()->first);
    }
  }

  broker& b_;
  gates& all_;
  const unix_ms now_;
  touched_queues& touched_;
  std::set<std::string> filled_;              // gates that got entries
  std::set<std::string> limits_;              // gates whose permits or waiting messages have changed
  std::map<std::uint64_t, unix_ms> leaving_;  // the new due times, in the order of parking
};

void count_before(const gates& all, const gate& g, std::uint64_t number, browsed_message& found) {
  place_at_gate place(found);
  for (const std::uint64_t other : g.waiting) {
    const gate_condition& until = all.parked.at(other).until;
    place.add(until, static_cast<std::int64_t>(other - number), 1, until.cost());
  }
  place.finish(g.order);
}

/// The time in the id of the holder's message, if that is parked at this gate. Otherwise 0.
unix_ms parked_since(const gates& all, const std::string& name, const permit_holder& holder) {
  for (const std::uint64_t number : all_with(all.parked_by_job, holder.job)) {
    if (const parked_job& p = all.parked.at(number); p.until.gate == name) return time_of(p.place->second->msg.id);
  }
  return 0;
}

gate_info info_of(const gates& all, const std::string& name, const gate& g, std::size_t holders, unix_ms now) {
  gate_info info{name,
                 g.job,
                 g.owner,
                 g.entries.size(),
                 g.failed,
                 g.sealed,
                 g.most,
                 static_cast<std::uint64_t>(g.held_cost),
                 g.waiting.size(),
                 {}};
  if (!g.waiting.empty()) info.waiting_since = time_of(all.parked.at(*g.waiting.begin()).place->second->msg.id);
  if (holders == 0) return info;
  for (const auto& [ticket, permit] : g.held) info.holders.push_back(permit.holder);
  std::stable_sort(info.holders.begin(), info.holders.end(),
                   [](const permit_holder& a, const permit_holder& b) { return a.since < b.since; });
  for (const permit_holder& each : info.holders) {
    ++(each.since > now ? info.planned : info.running);
    if (each.since > now && info.planned == 1) info.planned_since = parked_since(all, name, each);
  }
  info.holders.resize(std::min(info.holders.size(), holders));
  return info;
}

}  // namespace

gate_answer change_gates(connection& c, gate_changes changes, unix_ms now, touched_queues& touched) {
  gates& all = c.at->gated;
  remove_expired(all, now);
  gate_change change(*c.at, now, touched);
  gate_answer answer;
  for (const kept_gate& kept : changes.kept) keep_gate(all, kept, now);
  for (gate_entry& entry : changes.entries) answer.earlier.push_back(change.put(std::move(entry)));
  for (const std::string& name : changes.sealed) {
    if (gate* const g = find_gate(all, name)) g->sealed = true;
  }
  for (const std::string& name : changes.finished) {
    gate* const g = find_gate(all, name);
    if (g != nullptr && g->owner.empty()) set_expiry(all, name, *g, now + kFinishedGateStays.count());
  }
  for (staged_message& one : changes.staged) {
    staged_group& group = all.staged[one.group];
    if (group.messages.empty()) group.expires = now + kStagedStay.count();
    group.messages.emplace(one.number, std::move(one.msg));
  }
  if (changes.opening) change.open(c, *changes.opening, answer);
  for (const returned_permit& back : changes.returned) change.give_back(back);
  for (parked_message& p : changes.parked) change.park(std::move(p));
  change.let_out();
  return answer;
}

void note_ends(connection& c, const result_chunk& chunk, unix_ms now, touched_queues& touched) {
  if (!is_group_reply(chunk.reply)) return;
  gate_changes changes;
  changes.entries = ends_of_children(chunk);
  change_gates(c, std::move(changes), now, touched);
}

std::vector<gate_info> read_gates(broker& b, const gate_query& query, unix_ms now) {
  gates& all = b.gated;
  remove_expired(all, now);
  std::set<std::string> names(query.names.begin(), query.names.end());
  for (const std::string& job : query.jobs) {
    for (std::string& name : all_with(all.by_job, job)) names.insert(std::move(name));
  }
  std::vector<gate_info> found;
  if (!query.prefix.empty()) {
    auto at = query.after < query.prefix ? all.by_name.lower_bound(query.prefix) : all.by_name.upper_bound(query.after);
    for (; at != all.by_name.end() && at->first.rfind(query.prefix, 0) == 0 && names.size() < query.limit; ++at) {
      const gate_info g = info_of(all, at->first, at->second, query.choice == gate_choice::all ? 0 : 1, now);
      const std::uint64_t jobs = g.waiting + g.planned + (query.choice == gate_choice::in_use ? g.running : 0);
      if (query.choice == gate_choice::longest_wait) {
        add_longest_wait(found, g.gate, g.waiting_since);
        add_longest_wait(found, g.gate, g.planned_since);
      } else if (query.choice == gate_choice::all || jobs > 0) {
        names.insert(at->first);
      }
    }
  }
  for (const std::string& name : names) {
    if (const gate* const g = find_gate(all, name)) found.push_back(info_of(all, name, *g, query.holders, now));
  }
  return found;
}

entry_page read_entries(broker& b, const entry_query& query, unix_ms now) {
  remove_expired(b.gated, now);
  entry_page page;
  const gate* const g = find_gate(b.gated, query.gate);
  if (g == nullptr) return page;
  std::size_t bytes = 0;
  const auto add = [&](const gate_entry& entry) {
    page.more = page.entries.size() >= query.limit || bytes >= kEntryPageBytes;
    if (page.more) return;
    page.entries.push_back(entry);
    bytes += entry.value.size();
  };
  for (auto key = query.keys.begin(); key != query.keys.end() && !page.more; ++key) {
    if (const auto found = g->entries.find(*key); found != g->entries.end()) add(found->second);
  }
  if (!query.keys.empty()) return page;
  for (auto at = g->entries.lower_bound(query.from); at != g->entries.end() && !page.more; ++at) add(at->second);
  return page;
}

message_page browse_parked(broker& b, const queue* in, const browse_query& query, std::uint64_t after, unix_ms now) {
  gates& all = b.gated;
  message_page page;
  const auto add = [&](std::uint64_t number, const parked_job& p) {
    if (number <= after || !is_parked(p, now) || (in != nullptr && p.in != in)) return;
    page.more = page.entries.size() >= query.limit;
    if (page.more) return;
    browsed_message& found = page.entries.emplace_back();
    found.cursor = std::to_string(number);
    found.msg = p.place->second->msg;
    found.until = p.until;
    const gate* const g = query.id.empty() || !query.counts ? nullptr : find_gate(all, p.until.gate);
    if (g != nullptr && g->waiting.count(number) != 0) count_before(all, *g, number, found);
  };
  if (query.id.empty()) {
    for (auto at = all.parked.upper_bound(after); at != all.parked.end() && !page.more; ++at)
      add(at->first, at->second);
  } else {
    for (const std::uint64_t number : all_with(all.parked_by_job, query.id)) add(number, all.parked.at(number));
  }
  return page;
}

void erase_gates(broker& b, const std::vector<std::string>& names) {
  for (const std::string& name : names) {
    const gate* const g = find_gate(b.gated, name);
    if (g != nullptr && !g->job.empty()) remove_gate(b.gated, name);
  }
}

void forget_parking(broker& b, stored& s) {
  if (s.parked == 0) return;
  gates& all = b.gated;
  const std::uint64_t number = std::exchange(s.parked, 0);
  const parked_job p = std::move(all.parked.extract(number).mapped());
  --p.in->parked;
  all.parked_by_job.erase({p.job, number});
  all.conditions.erase({p.until.gate, number});
  if (gate* const g = find_gate(all, p.until.gate)) g->end_wait(number);
}

const message* unpark(broker& b, const std::string& job, unix_ms time, unix_ms now, touched_queues& touched) {
  gate_change change(b, now, touched);
  const message* left = nullptr;
  for (const std::uint64_t number : all_with(b.gated.parked_by_job, job)) {
    const parked_job& p = b.gated.parked.at(number);
    if (!is_parked(p, now) || p.since > time) continue;
    if (gate* const g = find_gate(b.gated, p.until.gate)) g->end_wait(number);
    if (!p.ticket.empty()) change.check_limit(p.until.gate);
    change.leave(number);
    left = &p.place->second->msg;
  }
  change.let_out();
  return left;
}

void return_permits(broker& b, const std::vector<permits>& removed, unix_ms now, touched_queues& touched,
                    const std::vector<std::string>& left) {
  gate_change change(b, now, touched);
  for (const std::string& name : left) change.check_limit(name);
  for (const permits& each : removed) {
    for (const std::string& name : each.gates) change.give_back({name, each.ticket});
  }
  change.let_out();
}

}  // namespace leveret::core::memory
