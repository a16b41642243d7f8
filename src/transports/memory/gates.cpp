#include "transports/memory/gates.hpp"

#include <algorithm>
#include <iterator>

#include "codec/child_ends.hpp"
#include "gates/apply.hpp"
#include "gates/parking.hpp"
#include "message/ids.hpp"
#include "transports/memory/broker.hpp"
#include "transports/memory/gate_tables.hpp"
#include "transports/place_at_gate.hpp"

namespace leveret::core::memory {
namespace {

void remove_expired(gates& all, unix_ms now) {
  while (!all.by_expiry.empty() && all.by_expiry.begin()->first <= now) {
    const std::string name = all.by_expiry.begin()->second;
    for (const std::string& other : all_with(all.by_job, all.by_name.at(name).saved.job)) {
      if (all.by_name.at(other).saved.owner == name) remove_gate(all, other);
    }
    remove_gate(all, name);
  }
  for (auto each = all.staged.begin(); each != all.staged.end();) {
    each = each->second.expires <= now ? all.staged.erase(each) : std::next(each);
  }
}

void count_before(const gates& all, const gate& g, std::uint64_t number, browsed_message& found) {
  place_at_gate place(found);
  for (const std::uint64_t other : g.waiting) {
    const auto& wait = std::get<permit_wait>(all.parked.at(other).until.what);
    place.add(wait, static_cast<std::int64_t>(other - number), 1, wait.cost);
  }
  place.finish(g.saved.order);
}

/// The time in the id of the holder's message, if that is parked at this gate. Otherwise 0.
unix_ms parked_since(const gates& all, const std::string& name, const permit_holder& holder) {
  for (const std::uint64_t number : all_with(all.parked_by_job, holder.job)) {
    if (const parked_job& p = all.parked.at(number); p.until.gate == name) return time_of(p.place->second->msg.id);
  }
  return 0;
}

std::string blocker_of(const gates& all, const gate_info& line, unix_ms now) {
  for (const permit_holder& holder : line.holders) {
    for (const std::uint64_t number : all_with(all.parked_by_job, holder.job)) {
      const parked_job& p = all.parked.at(number);
      if (p.ticket == holder.ticket && p.place->first > now && p.until.gate != line.gate) return p.until.gate;
    }
  }
  return {};
}

std::vector<gate_info> most_parked(const gates& all, const gate_query& query, unix_ms now) {
  using rank = std::pair<std::int64_t, std::uint64_t>;  // the negative count, and the oldest message
  std::map<std::string, rank> ranks;
  for (const auto& [number, p] : all.parked) {
    if (!p.is_parked(now) || limit_of_gate(p.until.gate) != query.prefix || is_line(p.until.gate)) continue;
    --ranks.try_emplace(p.until.gate, 0, number).first->second.first;
  }
  std::map<rank, std::string> in_order;
  for (const auto& [name, its_rank] : ranks) in_order.emplace(its_rank, name);
  std::vector<gate_info> found;
  for (auto at = in_order.begin(); at != in_order.end() && found.size() < query.limit; ++at) {
    found.emplace_back().gate = at->second;
  }
  return found;
}

gate_info info_of(const gates& all, const std::string& name, const gate& g, std::size_t holders, unix_ms now) {
  gate_info info = g.row().info();
  if (!g.waiting.empty()) info.waiting_since = time_of(all.parked.at(*g.waiting.begin()).place->second->msg.id);
  if (holders == 0) return info;
  for (const auto& [ticket, permit] : g.held) info.holders.push_back(permit.holder);
  std::stable_sort(info.holders.begin(), info.holders.end(),
                   [](const permit_holder& a, const permit_holder& b) { return a.since < b.since; });
  for (const permit_holder& each : info.holders) {
    ++(each.since > now ? info.planned : info.running);
    if (each.since > now && info.planned == 1) info.planned_since = parked_since(all, name, each);
  }
  if (is_line(name)) info.blocked_by = blocker_of(all, info, now);
  info.holders.resize(std::min(info.holders.size(), holders));
  return info;
}

}  // namespace

gate_answer change_gates(connection& c, const gate_changes& changes, unix_ms now, touched_queues& touched) {
  remove_expired(c.at->gated, now);
  gate_change change(*c.at, now, touched, &c);
  return apply_changes(change.t, changes);
}

void note_ends(connection& c, const result_chunk& chunk, unix_ms now, touched_queues& touched) {
  if (!is_group_reply(chunk.reply)) return;
  gate_changes changes;
  changes.entries = ends_of_children(chunk);
  change_gates(c, changes, now, touched);
}

std::vector<gate_info> read_gates(broker& b, const gate_query& query, unix_ms now) {
  gates& all = b.gated;
  remove_expired(all, now);
  if (query.choice == gate_choice::most_parked) return most_parked(all, query, now);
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
    if (number <= after || !p.is_parked(now) || (in != nullptr && p.in != in)) return;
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
    if (g != nullptr && !g->saved.job.empty()) remove_gate(b.gated, name);
  }
}

void forget_parking(broker& b, stored& s) {
  if (s.parked == 0) return;
  gates& all = b.gated;
  const std::uint64_t number = std::exchange(s.parked, 0);
  const parked_job p = std::move(all.parked.extract(number).mapped());
  --p.in->parked;
  unlist(all, p);
}

const message* unpark(broker& b, const std::string& job, unix_ms time, bool awaits_turn, unix_ms now,
                      touched_queues& touched) {
  gate_change change(b, now, touched);
  const std::optional<parked_row> left = let_out_cancelled(change.t, job, time, awaits_turn);
  finish_changes(change.t);
  return left ? &b.gated.parked.at(parking_number(*left)).place->second->msg : nullptr;
}

void return_permits(broker& b, const std::vector<permits>& removed, unix_ms now, touched_queues& touched,
                    const std::vector<std::string>& left) {
  gate_change change(b, now, touched);
  change.t.limits.insert(left.begin(), left.end());
  finish_changes(change.t, removed);
}

}  // namespace leveret::core::memory
