// The part of gates.hpp that reads gates and removes expired rows.
#include "transports/sqlite/store/gates.hpp"

#include <algorithm>
#include <tuple>
#include <utility>

#include "gates/stored_form.hpp"
#include "message/ids.hpp"
#include "transports/place_at_gate.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::int64_t kTrimGateRows = 500;

gate_row gate_of(const rows& r) {
  gate_row g{r.integer(0), std::string(r.text(1)), std::string(r.text(2)), std::string(r.text(3)), r.integer(4)};
  g.entries = r.count(5);
  g.failed = r.count(6);
  std::tie(g.sealed, g.order) = read_seal(r.integer(7));
  read_most(g.name, r.count(8), g);
  g.held = r.count(9);
  g.resting = r.count(10);
  g.waiting = r.count(11);
  return g;
}

/// From three columns.
stored_wait wait_of(const rows& r, int first) {
  return {static_cast<std::uint64_t>(r.integer(first)), std::string(r.blob(first + 1)), std::string(r.blob(first + 2))};
}

/// `select` is kMostParked.
std::vector<gate_info> most_parked(statement& select, const gate_query& query, unix_ms now) {
  const std::string lines = line_gates(query.prefix);
  const std::string behind = behind_limit(query.prefix);
  const auto limit = static_cast<std::int64_t>(std::min<std::size_t>(query.limit, INT64_MAX));
  std::vector<gate_info> found;
  for (rows r = select.query(blob_view{query.prefix}, blob_view{behind}, now, limit, blob_view{lines}); r.next();) {
    found.emplace_back().gate = r.blob(0);
  }
  return found;
}

}  // namespace

parked_row gate_store::parked_of(const rows& r) {
  parked_row p;
  p.msg = r.integer(0);
  p.queue = r.integer(1);
  p.due = r.integer(2) == kStoredNever ? kNeverDue : r.integer(2);
  p.job = r.text(3);
  p.since = r.integer(4);
  p.ticket = r.text(9);
  p.until = read_wait(std::string(r.blob(5)), wait_of(r, 6), !p.ticket.empty());
  p.jobs = r.count(10);
  p.bytes = r.count(11);
  p.is_delayed = r.integer(12) != 0;
  return p;
}

std::int64_t gate_store::cost_of(std::size_t bytes) { return static_cast<std::int64_t>(1 + bytes / kPageSize); }

void gate_store::end_transaction(bool rolled_back) noexcept {
  exist_ = exist_ && !rolled_back;
  created_ = created_ && !rolled_back;
  looked_ = false;
  added_ = 0;
}

bool gate_store::exist() {
  if (exist_ || looked_) return exist_;
  exist_ = prepared(sql::kHasGates).query().next();
  looked_ = s_.db_.in_transaction();
  return exist_;
}

void gate_store::create_tables() {
  if (created_) return;
  if (!exist()) s_.db_.execute(sql::kGateSchema);
  s_.db_.execute(sql::kWaitingIndexes);
  exist_ = created_ = true;
}

statement& gate_store::prepared(const char* text) { return prepared_.try_emplace(text, s_.db_, text).first->second; }

std::optional<gate_row> gate_store::find(const std::string& name) {
  rows r = prepared(sql::kGate).query(name);
  if (!r.next()) return std::nullopt;
  return gate_of(r);
}

std::vector<permit_holder> gate_store::holders_of(const gate_row& g, std::int64_t limit) {
  std::vector<permit_holder> found;
  for (rows r = prepared(sql::kPermitHolders).query(g.key, limit); r.next();) {
    found.push_back(
        {std::string(r.text(0)), std::string(r.text(1)), read_queue_and_count(r.text(2)).first, r.integer(3)});
  }
  return found;
}

std::string gate_store::queue_name(std::int64_t queue) {
  rows r = s_.queue_name_.query(queue);
  return r.next() ? std::string(r.text(0)) : std::string();
}

std::string gate_store::blocker_of(const gate_row& line, unix_ms now) {
  for (const permit_holder& holder : holders_of(line, line.held)) {
    for (rows r = prepared(sql::kParkedJob).query(holder.job); r.next();) {
      const parked_row p = parked_of(r);
      if (p.ticket == holder.ticket && p.is_parked(now) && p.until.gate != line.name) return p.until.gate;
    }
  }
  return {};
}

std::vector<gate_info> gate_store::longest_waits(const std::string& prefix, unix_ms now) {
  std::vector<gate_info> limits;
  std::int64_t oldest = 0;  // the message of the last of them
  rows r = prepared(sql::kParkedFrom).query(blob_view{prefix}, now);
  while (r.next() && r.blob(0).rfind(prefix, 0) == 0) {
    if (is_line(r.blob(0))) continue;
    if (!limits.empty() && r.integer(1) > oldest && r.blob(0).rfind(limits.back().gate, 0) == 0) continue;
    if (rows id = prepared(sql::kMessageId).query(r.integer(1)); id.next()) {
      add_longest_wait(limits, r.blob(0), time_of(id.text(0)));
      oldest = r.integer(1);
    }
  }
  return limits;
}

std::vector<gate_info> gate_store::read(const gate_query& query, unix_ms now) {
  if (!exist()) return {};
  if (query.choice == gate_choice::longest_wait) return longest_waits(query.prefix, now);
  if (query.choice == gate_choice::most_parked) return most_parked(prepared(sql::kMostParked), query, now);
  const auto is_chosen = [&](const gate_row& g) {
    if (query.choice == gate_choice::all || g.waiting > 0) return true;
    return g.held > 0 &&
           (query.choice == gate_choice::in_use || prepared(sql::kHasParked).query(blob_view{g.name}, now).next());
  };
  std::map<std::string, gate_row> found;
  for (const std::string& name : query.names) {
    if (std::optional<gate_row> g = find(name)) found.emplace(name, std::move(*g));
  }
  for (const std::string& job : query.jobs) {
    if (job.empty()) continue;  // the gates of limits belong to no job
    for (rows r = prepared(sql::kGatesOfJob).query(job); r.next();) found.emplace(r.text(1), gate_of(r));
  }
  if (!query.prefix.empty()) {
    rows r = prepared(sql::kGatesFrom).query(std::max(query.prefix, query.after));
    while (found.size() < query.limit && r.next() && r.text(1).substr(0, query.prefix.size()) == query.prefix) {
      if (const gate_row g = gate_of(r); g.name != query.after && is_chosen(g)) found.emplace(g.name, g);
    }
  }
  std::vector<gate_info> all;
  const auto holders = static_cast<std::int64_t>(std::min<std::size_t>(query.holders, INT64_MAX));
  for (const auto& [name, g] : found) {
    gate_info& info = all.emplace_back(g.info());
    if (g.waiting > 0) {
      if (rows r = prepared(sql::kOldestWaitingId).query(blob_view{name}); r.next())
        info.waiting_since = time_of(r.text(0));
    }
    if (holders == 0 || g.held == 0) continue;
    if (rows r = prepared(sql::kCountHolders).query(g.key, now); r.next()) {
      info.running = static_cast<std::uint64_t>(r.count(0));
      info.planned = static_cast<std::uint64_t>(r.count(1));
    }
    if (rows r = prepared(sql::kFirstPlannedId).query(blob_view{name}, now); r.next()) {
      info.planned_since = time_of(r.text(0));
    }
    info.holders = holders_of(g, holders);
    if (is_line(name)) info.blocked_by = blocker_of(g, now);
  }
  return all;
}

entry_page gate_store::read(const entry_query& query) {
  entry_page page;
  const std::optional<gate_row> g = exist() ? find(query.gate) : std::nullopt;
  if (!g) return page;
  std::size_t bytes = 0;
  const auto add = [&](rows r) {
    while (!page.more && r.next()) {
      page.more = page.entries.size() >= query.limit || bytes >= kEntryPageBytes;
      if (page.more) return;
      page.entries.push_back(
          {query.gate, std::string(r.blob(0)), std::string(r.blob(3)), r.integer(1) != 0, r.integer(2)});
      bytes += page.entries.back().value.size();
    }
  };
  for (const std::string& key : query.keys) add(prepared(sql::kEntry).query(g->key, blob_view{key}));
  if (query.keys.empty()) add(prepared(sql::kEntriesFrom).query(g->key, blob_view{query.from}));
  return page;
}

message_page gate_store::browse(const browse_query& query, std::optional<std::int64_t> queue, std::int64_t after,
                                unix_ms now, std::size_t bytes) {
  message_page page;
  if (!exist()) return page;
  std::size_t taken = 0;
  rows r = !query.id.empty() ? prepared(sql::kParkedJob).query(query.id)
           : queue           ? prepared(sql::kParkedIn).query(*queue, after)
                             : prepared(sql::kParkedAfter).query(after);
  while (r.next()) {
    const parked_row p = parked_of(r);
    if (p.msg <= after || !p.is_parked(now) || (queue && p.queue != *queue)) continue;
    page.more = page.entries.size() >= query.limit || taken >= bytes;
    if (page.more) break;
    taken += static_cast<std::size_t>(p.bytes);
    browsed_message& found = page.entries.emplace_back();
    found.cursor = std::to_string(p.msg);
    found.msg = std::move(s_.read_bodies({lease{p.msg}}).front());
    found.msg.queue = queue_name(p.queue);
    found.until = p.until;
    if (query.id.empty() || !query.counts || !p.waits_for_permit()) continue;
    place_at_gate place(found);
    for (rows w = prepared(sql::kWaitingAt).query(blob_view{p.until.gate}, place_at_gate::kCounted); w.next();) {
      const permit_wait wait = read_permit_wait(wait_of(w, 1));
      place.add(wait, w.integer(0) - p.msg, 1, wait.cost);
    }
    place.finish(find(p.until.gate).value_or(gate_row{}).order);
  }
  return page;
}

std::optional<parked_row> gate_store::parked(std::int64_t msg) {
  if (!exist()) return std::nullopt;
  rows r = prepared(sql::kParkedAfter).query(msg - 1);
  return r.next() && r.integer(0) == msg ? std::optional(parked_of(r)) : std::nullopt;
}

std::vector<std::int64_t> gate_store::parked_of_job(const std::string& job) {
  std::vector<std::int64_t> msgs;
  if (!exist()) return msgs;
  for (rows r = prepared(sql::kParkedJob).query(job); r.next();) {
    if (parked_of(r).is_delayed) msgs.push_back(r.integer(0));
  }
  return msgs;
}

void gate_store::erase(const std::vector<std::string>& names) {
  for (const std::string& name : names) {
    const std::optional<gate_row> g = exist() ? find(name) : std::nullopt;
    if (!g || g->job.empty()) continue;
    std::int64_t budget = INT64_MAX;
    drop_rows(sql::kEntrySizes, g->key, sql::kDropEntry, budget);
    prepared(sql::kDropGate).run(g->key);
  }
}

bool gate_store::is_parked(std::int64_t msg, unix_ms now) {
  return exist() && prepared(sql::kIsParked).query(msg, now).next();
}

std::map<std::int64_t, std::int64_t> gate_store::count_parked(std::int64_t first, std::int64_t last, unix_ms now) {
  std::map<std::int64_t, std::int64_t> counts;
  if (!exist()) return counts;
  for (rows r = prepared(sql::kParkedCounts).query(first, last); r.next();) {
    if (r.count(1) > 0) counts[r.integer(0)] = r.count(1);
  }
  if (counts.empty()) return counts;
  for (rows r = prepared(sql::kStaleParked).query(now); r.next();) --counts[r.integer(1)];
  return counts;
}

std::uint64_t gate_store::staged_bytes(const std::string& group) {
  if (!exist()) return 0;
  std::int64_t bytes = 0;
  for (rows r = prepared(sql::kStagedOf).query(blob_view{group}); r.next();) bytes += r.count(1);
  return static_cast<std::uint64_t>(bytes);
}

bool gate_store::has_expired_rows(unix_ms now) {
  const auto finds = [&](const char* select) { return prepared(select).query(now).next(); };
  return exist() && (finds(sql::kStaleParked) || finds(sql::kExpiredStaged) || finds(sql::kExpiredGate));
}

void gate_store::drop_rows(const char* select, std::int64_t value, const char* drop, std::int64_t& budget) {
  std::vector<std::int64_t> keys;
  for (rows r = prepared(select).query(value); budget > 0 && r.next();) {
    keys.push_back(r.integer(0));
    budget -= cost_of(static_cast<std::size_t>(r.count(1)));
  }
  for (const std::int64_t key : keys) prepared(drop).run(key);
}

bool gate_store::trim(unix_ms now) {
  if (!exist()) return false;
  std::int64_t budget = kTrimGateRows + 2 * added_;
  std::vector<std::int64_t> stale;
  std::map<std::int64_t, std::int64_t> counts;
  for (rows r = prepared(sql::kStaleParked).query(now); budget > 0 && r.next(); --budget) {
    stale.push_back(r.integer(0));
    --counts[r.integer(1)];
  }
  for (const std::int64_t msg : stale) prepared(sql::kDropParked).run(msg);
  for (const auto& [queue, count] : counts) prepared(sql::kCountParked).run(queue, count);
  drop_rows(sql::kExpiredStaged, now, sql::kDropStaged, budget);
  for (; budget > 0; --budget) {
    gate_row g;
    {
      rows r = prepared(sql::kExpiredGate).query(now);
      if (!r.next()) return false;
      g = gate_of(r);
    }
    const std::int64_t owned = prepared(sql::kHideOwned).run(g.job, g.name, now);
    drop_rows(sql::kEntrySizes, g.key, sql::kDropEntry, budget);
    drop_rows(sql::kRestingPermits, g.key, sql::kDropPermit, budget);
    // No program may see a part of the entries, or keep the gate again.
    prepared(budget > 0 ? sql::kDropGate : sql::kHideGate).run(g.key);
    budget -= owned;
  }
  return true;
}

}  // namespace leveret::core::sqlite
