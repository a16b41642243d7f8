#include "gates/parking.hpp"

#include <algorithm>
#include <utility>
#include <vector>

#include "gates/journal.hpp"
#include "gates/permits.hpp"

namespace leveret::core {
namespace {

bool is_there(gate_transaction& t, const parked_message& one) {
  const std::string& ticket = one.acquire.ticket;
  const gate_row* const g = one.until.permit() == nullptr ? nullptr : t.find(one.until.gate);
  if (g != nullptr && t.rows.permits.held_by(*g, ticket)) return true;
  const std::vector<parked_row> same_id = t.rows.parked.of_job(one.job);
  return std::any_of(same_id.begin(), same_id.end(), [&](const parked_row& p) {
    return p.is_parked(t.now) && p.since == one.since && p.ticket == ticket && p.until.gate == one.until.gate;
  });
}

/// Gives back the permits that only this copy of a job has.
void drop_copy(gate_transaction& t, const parked_message& copy) {
  const std::optional<permits> held = copy.until.permit() == nullptr ? permits_of(copy.msg) : std::nullopt;
  if (!held) return;
  for (const parked_row& p : t.rows.parked.of_job(copy.job)) {
    const std::optional<permits> other = p.is_delayed ? permits_of(t.rows.parked.message_of(p)) : std::nullopt;
    if (other && other->ticket == held->ticket) return;
  }
  release_all(t, *held);
}

}  // namespace

void park_message(gate_transaction& t, const parked_message& one) {
  if (is_there(t, one)) return drop_copy(t, one);
  const message& m = one.msg;
  parked_row p{one.until.permit() == nullptr ? m.due : kNeverDue, one.job, one.since, one.until, one.acquire.ticket};
  if (!t.rows.parked.store_message(m, p)) return;
  if (const std::optional<claim> key = claim_of(m); key && key->until != held_until::window) {
    t.rows.parked.extend_claim(*key, std::min(m.due, t.now + kUnusedGateStays.count()) + kFinishedGateStays.count());
  }
  if (p.due <= t.now || t.rows.parked.was_cancelled(p.job, p.since) || is_met(t, p.until)) {
    t.leaving.push_back(std::move(p));
    return;
  }
  if (p.waits_for_permit()) {
    gate_row& g = t.find_or_create({p.until.gate, {}});
    g.most = one.acquire.most;
    ++g.waiting;
    t.limits.insert(g.name);
  }
  t.rows.parked.add(p);
}

std::optional<parked_row> let_out_cancelled(gate_transaction& t, const std::string& job, unix_ms time,
                                            bool awaits_turn) {
  std::optional<parked_row> last;
  for (const parked_row& p : t.rows.parked.of_job(job)) {
    if (awaits_turn && is_turn_gate(p.until.gate)) continue;
    if (p.is_parked(t.now) && p.since <= time) t.let_out(last.emplace(p));
  }
  return last;
}

}  // namespace leveret::core
