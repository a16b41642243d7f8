#include "transports/postgresql/client/gate_rows.hpp"

#include <algorithm>

#include "codec/child_ends.hpp"
#include "gates/stored_form.hpp"
#include "transports/postgresql/client/message_rows.hpp"

namespace leveret::core::postgresql {

void add_kept_gate(array& to, const kept_gate& kept) {
  to.add_row(kept.gate, kept.job, kept.owner, std::int64_t{kept.keep.count()});
}

void add_entry(array& to, std::int64_t ref, const gate_entry& entry) {
  to.add_row(ref, entry.gate, entry.key, entry.value, entry.failed);
}

void declare_queues(const gate_changes& changes, session& db) {
  for (const staged_message& each : changes.staged) db.declare(each.msg.queue);
  for (const parked_message& each : changes.parked) db.declare(each.msg.queue);
}

std::string cannot_count_costs(const gate_changes* changes, session& db, const address& at) {
  // Upgrades the schema if it may. One of an earlier release ignores the priorities.
  const auto has_priority = [](const parked_message& p) {
    return p.until.permit() != nullptr && p.until.permit()->priority != job_priority::normal;
  };
  if (changes != nullptr && std::any_of(changes->parked.begin(), changes->parked.end(), has_priority))
    static_cast<void>(db.lacks_keys({}));
  const auto has_cost = [](const parked_message& p) {
    return p.until.permit() != nullptr && p.until.permit()->cost != 1;
  };
  if (changes == nullptr || std::none_of(changes->parked.begin(), changes->parked.end(), has_cost) ||
      db.counts_costs()) {
    return {};
  }
  return "cannot apply a limit with a cost on " + at.shown +
         ": an earlier release has set up the schema; run leveret setup as the schema's owner";
}

void gate_rows::add(const gate_changes& changes, unix_ms now) {
  is_used_ = true;
  for (const kept_gate& each : changes.kept) add_kept_gate(kept_, each);
  for (const gate_entry& each : changes.entries) add_entry(entries_, next_ref_++, each);
  for (const std::string& gate : changes.sealed) sealed_.add(gate);
  for (const std::string& gate : changes.finished) finished_.add(gate);
  for (const set_limit& each : changes.numbers) {
    const stored_number number = stored_form(each);
    add_kept_gate(kept_, number.gate);
    add_entry(entries_, next_ref_++, number.entry);
  }
  for (const permit_change& each : changes.permit_changes) {
    const stored_change c = stored_form(each);
    returned_.add_row(c.gate, c.ticket, c.most, c.rest_ms, std::int64_t{0}, c.hold_ms);
  }
  for (const parked_message& p : changes.parked) {
    add_parked(0, p, now);
    if (p.variants) add_variants(p, now);
  }
}

void gate_rows::add_parked(std::int64_t variant, const parked_message& p, unix_ms now) {
  const stored_wait wait = stored_form(p.until);
  parkings_.add_row(p.job, p.since, p.until.gate, as_bigint(wait.entries), wait.from, wait.to, p.acquire.ticket,
                    std::int64_t{p.acquire.most}, p.msg.due - now);
  add_message(parked_, variant, p.msg, now);
}

// sql/gates/stored_form.sql describes these rows.
void gate_rows::add_variants(parked_message p, unix_ms now) {
  p.msg.data = {};
  std::int64_t variant = 0;
  for (const limit_variant& limit : p.variants->limits) {
    p.msg.headers = limit.headers;
    p.until.what = limit.wait;
    p.acquire.most = limit.most;
    add_parked(++variant, p, now);
  }
  p.msg.headers = p.variants->admitted;
  add_parked(variant + 1, p, now);
}

void gate_rows::add_ends(const result_chunk& chunk) {
  for (const gate_entry& end : ends_of_children(chunk)) {
    is_used_ = true;
    add_entry(entries_, next_ref_++, end);
  }
}

array gate_rows::all() const {
  array changes;
  if (is_used_) changes.add_row(kept_, entries_, sealed_, finished_, returned_, parkings_, parked_);
  return changes;
}

}  // namespace leveret::core::postgresql
