#include "gates/permits.hpp"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "gates/journal.hpp"
#include "gates/names.hpp"
#include "gates/stored_form.hpp"

namespace leveret::core {
namespace {

/// If a purge frees a permit for a message that it has not removed yet, that message stays parked for so long. So it
/// does not escape to the end of its queue, and does not wait forever if the purge is interrupted.
constexpr unix_ms kKeptForPurge = 60'000;

/// The resting permits of a gate that messages may take, in the order in which their rests end.
class usable_rests {
 public:
  usable_rests(gate_transaction& t, gate_row& g, std::int64_t most)
      : table_(t.rows.permits), g_(g), most_(most), now_(t.now) {
    if (g.held >= most || surplus() <= 0) return;
    std::vector<permit_row> over;
    permit_row partly_surplus;
    table_.each_rest(g, {}, [&](const permit_row& rest) {
      if (rest.count > surplus()) {
        partly_surplus = rest;
        return false;
      }
      passed_ = rest;
      if (rest.rests_until <= now_) {
        over.push_back(rest);
        g.resting -= rest.count;
      } else {
        ignored_ += rest.count;
      }
      return true;
    });
    for (const permit_row& rest : over) table_.drop(g, rest);
    if (partly_surplus.rests_until > now_ && surplus() > 0) split_off_surplus(partly_surplus);
  }

  /// Takes what the gate lacks, now that it counts another message as a holder. Returns when the last rest ends.
  unix_ms take() {
    unix_ms until = 0;
    while (g_.resting > ignored_ && (surplus() > 0 || until == 0)) {
      const permit_row rest = next();
      if (rest.count == 0) g_.resting = ignored_;  // a repair of the file has lost them
      if (rest.count == 0 || (surplus() <= 0 && rest.rests_until > now_)) break;
      until = rest.rests_until;
      const std::int64_t taken = until <= now_ ? rest.count : std::min(rest.count, surplus());
      g_.resting = std::max(g_.resting - taken, ignored_);
      taken == rest.count ? table_.drop(g_, rest) : table_.resize_rest(g_, rest, rest.count - taken);
    }
    return until;
  }

 private:
  [[nodiscard]] std::int64_t surplus() const { return g_.held + g_.resting - ignored_ - most_; }
  /// Otherwise a message would take more permits than it returns, and a number that is raised again would be exceeded.
  void split_off_surplus(const permit_row& rest) {
    table_.resize_rest(g_, rest, surplus());
    table_.add(g_, {0, rest.count - surplus(), rest.rests_until});
    passed_ = rest;
    ignored_ += surplus();
  }
  permit_row next() {
    permit_row first;
    table_.each_rest(g_, passed_, [&first](const permit_row& rest) {
      first = rest;
      return false;
    });
    return first;
  }

  permit_table& table_;
  gate_row& g_;
  const std::int64_t most_;
  const unix_ms now_;
  permit_row passed_;  // the last of those that are too many
  std::int64_t ignored_ = 0;
};

void add_rest(gate_transaction& t, gate_row& g, unix_ms until, std::int64_t count) {
  t.rows.permits.add(g, {0, count, until});
  g.resting += count;
}

/// Makes a ticket the holder of `cost` permits, which must fit. Returns when its job may start: at `holder.since`, or
/// when their rests end.
unix_ms take_permits(gate_transaction& t, gate_row& g, usable_rests& rests, permit_holder holder, std::int64_t cost) {
  g.held += cost;
  permit_row row{0, cost, rests.take(), std::move(holder)};
  row.holder.since = std::max(row.holder.since, row.rests_until);
  if (!t.rows.permits.add(g, row)) g.held -= cost;
  return row.holder.since;
}

/// Removes the permits of a ticket, and returns them.
std::optional<permit_row> drop_held(gate_transaction& t, gate_row& g, const std::string& ticket) {
  std::optional<permit_row> held = t.rows.permits.held_by(g, ticket);
  if (!held) return std::nullopt;
  t.rows.permits.drop(g, *held);
  g.held = std::max<std::int64_t>(g.held - held->count, 0);
  return held;
}

/// Lets out the holder's message if it waits for the rest of its permit.
void end_wait(gate_transaction& t, const gate_row& g, const permit_holder& holder) {
  for (parked_row& p : t.rows.parked.of_job(holder.job)) {
    if (p.is_parked(t.now) && p.ticket == holder.ticket && p.until.gate == g.name) t.let_out(std::move(p));
  }
}

void declare_most(gate_transaction& t, gate_row& g, std::uint32_t most) {
  if (most == kNoLimit && g.most != kNoLimit) {
    for (const permit_holder& holder : t.rows.permits.holders(g)) end_wait(t, g, holder);
  }
  g.most = most;
}

void change_gate(gate_transaction& t, gate_row& g, const declare_limit& limit) { declare_most(t, g, limit.most); }

void change_gate(gate_transaction& t, gate_row& g, const release_permit& back) {
  if (back.most != 0) declare_most(t, g, back.most);
  const std::optional<permit_row> held = drop_held(t, g, back.ticket);
  if (!held) return;
  if (held->rests_until > t.now) end_wait(t, g, held->holder);
  const unix_ms until = back.rest.count() > 0 ? t.now + back.rest.count() : held->rests_until;
  if (until > t.now) add_rest(t, g, until, held->count);
}

void change_gate(gate_transaction& t, gate_row& g, const hold_gate& hold) {
  declare_most(t, g, hold.most);
  add_rest(t, g, t.now + hold.time.count(), most_of(t, g));
}

void change_gate(gate_transaction& t, gate_row& g, const plan_again&) {
  if (g.held + g.resting >= most_of(t, g)) return;
  for (const parked_row& p : t.rows.parked.planned(g, t.now)) {
    const std::optional<permit_row> held = p.is_delayed ? drop_held(t, g, p.ticket) : std::nullopt;
    if (!held) continue;
    add_rest(t, g, held->rests_until, held->count);
    ++g.waiting;
    t.rows.parked.set_due(p, kNeverDue);
  }
}

/// The message that is to get the next permit.
std::optional<parked_row> next_waiting(const gate_transaction& t, const gate_row& g) {
  if (std::optional<parked_row> ahead = t.rows.parked.oldest_ahead(g)) return ahead;
  for (const job_priority priority : g.order.now()) {
    if (std::optional<parked_row> oldest = t.rows.parked.oldest_with(g, priority)) return oldest;
  }
  return std::nullopt;
}

/// Gives a waiting message its permits. Returns false if they do not fit.
bool serve(gate_transaction& t, gate_row& g, std::int64_t most, usable_rests& rests, parked_row p) {
  const permit_wait wait = p.until.permit() != nullptr ? *p.until.permit() : permit_wait{};  // the file may be damaged
  const std::int64_t cost = std::min<std::int64_t>(wait.cost, most);
  if (g.held + cost > most) {
    if (!wait.ahead) g.order.stays_first = wait.priority;
    return false;
  }
  if (!wait.ahead) g.order.started();
  const unix_ms earliest = t.rows.parked.is_being_purged(p) ? t.now + kKeptForPurge : t.now;
  const unix_ms due = take_permits(t, g, rests, {p.ticket, p.job, t.rows.parked.queue_of(p), earliest}, cost);
  if (due == t.now) {
    t.let_out(std::move(p));
  } else {
    --g.waiting;
    t.rows.parked.set_due(p, due);
  }
  return true;
}

void serve_waiting(gate_transaction& t, gate_row& g) {
  const std::int64_t most = most_of(t, g);
  usable_rests rests(t, g, most);
  while (g.waiting > 0 && g.held < most) {
    std::optional<parked_row> next = next_waiting(t, g);
    if (!next) {
      g.waiting = 0;
    } else if (!next->is_delayed) {
      t.remove(*next);
    } else if (!serve(t, g, most, rests, std::move(*next))) {
      break;
    }
  }
}

std::uint32_t number_in_force(const gate_transaction& t, const std::string& gate, std::uint32_t declared) {
  const std::string name = numbers_gate(gate);
  const std::optional<gate_row> numbers = name.empty() ? std::nullopt : t.peek(name);
  if (!numbers) return declared;
  for (const std::string& key : {stored_number_key(key_of_gate(gate)), stored_number_key(std::nullopt)}) {
    const std::optional<gate_entry> entry = t.rows.gates.find_entry(*numbers, key);
    if (entry) return read_set_limit(*entry).most.value_or(declared);
  }
  return declared;
}

}  // namespace

std::int64_t most_of(const gate_transaction& t, const gate_row& g) {
  if (g.most == kNoLimit) return g.most;
  if (!is_line(g.name)) return number_in_force(t, g.name, g.most);
  return std::min(max_width_of(g.name), number_in_force(t, gate_of_line(g.name), g.most));
}

void set_number(gate_transaction& t, const set_limit& number) {
  const stored_number stored = stored_form(number);
  gate_row& g = keep_gate(t, stored.gate);
  if (number.most) {
    put_entry(t, stored.entry);
  } else if (t.rows.gates.drop_entry(g, stored.entry.key)) {
    --g.entries;
    if (stored.entry.failed) --g.failed;
  }
}

void change_permits(gate_transaction& t, const permit_change& change) {
  const auto make = [&](const auto& each) {
    gate_row* const g =
        std::holds_alternative<hold_gate>(change) ? &t.find_or_create({each.gate, {}}) : t.find(each.gate);
    if (g == nullptr || !g->job.empty()) return;
    change_gate(t, *g, each);
    t.limits.insert(g->name);
  };
  std::visit(make, change);
}

void release_all(gate_transaction& t, const permits& held) {
  for (const std::string& gate : held.gates) change_permits(t, release_permit{gate, held.ticket});
}

void hand_out_permits(gate_transaction& t, gate_row& g) {
  // An older program subtracts only one for each row that it removes.
  if (g.held > 0 && !t.rows.permits.has_holder(g)) g.held = 0;
  if (g.waiting > 0) serve_waiting(t, g);
  g.expires = g.held > 0 || g.waiting > 0 ? 0 : t.rows.permits.last_rest(g);
}

}  // namespace leveret::core
