// The part of gates.hpp that changes gates. gates/gates.hpp has the rules.
#include <algorithm>
#include <set>
#include <tuple>
#include <utility>

#include "codec/child_ends.hpp"
#include "message/claim.hpp"
#include "transports/replayed.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/store/gates.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kPurgeParkedRows = 1000;
/// If a purge frees a permit for a message that it has not removed yet, that message stays parked for so long. So it
/// does not escape to the end of its queue, and does not wait forever if the purge is interrupted.
constexpr unix_ms kKeptForPurge = 60'000;

/// The column `queue` of a row for so many permits.
std::string with_permits(std::string queue, std::int64_t permits) {
  return permits == 1 ? std::move(queue) : queue + '\t' + std::to_string(permits);
}

std::int64_t permits_in_row(std::string_view queue) {
  const std::size_t tab = queue.find('\t');
  return tab == std::string_view::npos ? 1 : gate_condition{{}, 0, std::string(queue.substr(tab + 1))}.cost();
}

/// Permits that rest, or were taken from a rest.
struct permit_row {
  std::int64_t n = 0;
  unix_ms rests_until = 0;
  std::int64_t permits = 0;
};

/// The resting permits of a gate that waiting messages may take, in the order in which their rests end.
class usable_rests {
 public:
  /// The statements are kRestsAfter, kSetPermits and kDropPermit.
  usable_rests(gate_row& g, std::int64_t most, unix_ms now, statement& after, statement& set, statement& drop)
      : g_(g), most_(most), now_(now), after_(after), set_(set), drop_(drop) {
    if (g.waiting <= 0 || g.held >= most || surplus() <= 0) return;
    std::vector<std::int64_t> over;
    for (rows r = after_.query(g.key, unix_ms{0}, std::int64_t{0}); r.next() && row_of(r).permits <= surplus();) {
      passed_ = row_of(r);
      if (passed_.rests_until <= now_) {
        over.push_back(passed_.n);
        g.resting -= passed_.permits;
      } else {
        ignored_ += passed_.permits;
      }
    }
    for (const std::int64_t n : over) drop_.run(n);
  }

  /// Takes what the gate lacks, now that it counts another message as a holder. Returns when the last rest ends.
  unix_ms take() {
    unix_ms until = 0;
    while (g_.resting > ignored_ && (surplus() > 0 || until == 0)) {
      const permit_row rest = next();
      if (rest.permits == 0) g_.resting = ignored_;  // a repair of the file has lost them
      if (rest.permits == 0 || (surplus() <= 0 && rest.rests_until > now_)) break;
      until = rest.rests_until;
      const std::int64_t taken = until <= now_ ? rest.permits : std::min(rest.permits, surplus());
      g_.resting = std::max(g_.resting - taken, ignored_);
      taken == rest.permits ? drop_.run(rest.n) : set_.run(rest.n, with_permits({}, rest.permits - taken));
    }
    return until;
  }

 private:
  static permit_row row_of(const rows& r) { return {r.integer(0), r.integer(1), permits_in_row(r.text(2))}; }
  [[nodiscard]] std::int64_t surplus() const { return g_.held + g_.resting - ignored_ - most_; }
  permit_row next() {
    rows r = after_.query(g_.key, passed_.rests_until, passed_.n);
    return r.next() ? row_of(r) : permit_row{};
  }

  gate_row& g_;
  const std::int64_t most_;
  const unix_ms now_;
  statement& after_;
  statement& set_;
  statement& drop_;
  permit_row passed_;  // the last of those that are too many
  std::int64_t ignored_ = 0;
};

}  // namespace

/// Changes that belong together. The rows of their gates are read once, and written by `finish`.
class gate_store::gate_change {
 public:
  gate_change(gate_store& all, unix_ms now, const purge_state* purge = nullptr)
      : all_(all), s_(all.s_), now_(now), purge_(purge) {}

  gate_row* find(const std::string& name) {
    const auto [at, is_new] = gates_.try_emplace(name);
    std::optional<gate_row>& g = at->second;
    if (is_new) g = all_.find(name);
    return g ? &*g : nullptr;
  }

  gate_row& keep(const kept_gate& kept) {
    gate_row& g = find_or_create(kept);
    if (g.owner.empty()) g.expires = std::max(g.expires, now_ + kept.keep.count());
    return g;
  }

  std::optional<std::string> put(const gate_entry& entry) {
    gate_row* const g = find(entry.gate);
    if (g == nullptr) return std::nullopt;
    const blob_view key{entry.key};
    if (entry.value.empty() && is_numbers_gate(entry.gate)) {
      g->failed = g->entries -= prepared(sql::kDropNumber).run(g->key, key);
      return std::nullopt;
    }
    const blob_view value{entry.value};
    const std::int64_t failed = entry.failed ? 1 : 0;
    if (prepared(sql::kAddEntry).run(s_.next_seq(), g->key, key, failed, now_, value) != 0) {
      ++g->entries;
    } else {
      if (rows r = prepared(sql::kEntry).query(g->key, key); r.next() && (r.integer(1) == 0 || g->sealed)) {
        return std::string(r.blob(3));
      }
      prepared(sql::kReplaceEntry).run(g->key, key, failed, now_, value);
      --g->failed;
    }
    g->failed += failed;
    if (is_numbers_gate(g->name)) save(*g);  // `most_of` reads the table
    all_.added_ += cost_of(entry.value.size());
    filled_.insert(entry.gate);
    return std::nullopt;
  }

  void stage(const staged_message& one) {
    const message& m = one.msg;
    prepared(sql::kAddStaged)
        .run(s_.next_seq(), blob_view{one.group}, static_cast<std::int64_t>(one.number), now_ + kStagedStay.count(),
             m.queue, m.id, m.reply, std::int64_t{m.priority}, m.due, std::int64_t{m.jobs},
             blob_view{encode_headers(m.headers)}, blob_view{m.data.view()});
    all_.added_ += cost_of(m.data.size());
  }

  void open(const group_opening& opening, gate_answer& answer) {
    std::vector<std::int64_t> staged;
    std::vector<claim> claims;
    for (rows r = prepared(sql::kStagedOf).query(blob_view{opening.group}); r.next();) {
      staged.push_back(r.integer(0));
      message m;
      m.headers = decode_headers(r.blob(2));
      if (std::optional<claim> key = claim_of(m)) claims.push_back(std::move(*key));
    }
    std::tie(answer.opening, answer.detail) = check(opening, staged.size(), claims);
    const bool opens = answer.opening == opening_status::opened;
    // One by one, so that each message gets the pages that the one before it has freed.
    for (const std::int64_t n : staged) {
      if (opens) publish_staged(n);
      prepared(sql::kDropStaged).run(n);
    }
    if (!opens) return;
    for (const claim& key : claims) {
      if (key.expires > now_) s_.add_claim(key.key, opening.claim_prefix + key.job, key.expires, now_);
    }
    static_cast<void>(put(opening.step));
    keep(opening.ends).most = opening.children;
  }

  void give_back(const returned_permit& back) {
    gate_row* const g = back.hold.count() > 0 ? &find_or_create({back.gate, {}}) : find(back.gate);
    if (g == nullptr || !g->job.empty()) return;
    if (back.most == kNoLimit && g->most != kNoLimit) {
      for (rows r = prepared(sql::kPermitHolders).query(g->key, g->held); r.next();) {
        end_wait(*g, r.text(0), std::string(r.text(1)));
      }
    }
    if (back.most != 0) g->most = back.most;
    if (back.hold.count() > 0) add_rest(*g, now_ + back.hold.count(), all_.most_of(*g));
    if (back.plans_again()) plan_again(*g);
    limits_.insert(back.gate);
    const std::optional<permit_row> held = drop_held(*g, back.ticket);
    if (!held) return;
    const unix_ms until = back.rest.count() > 0 ? now_ + back.rest.count() : held->rests_until;
    if (until > now_) add_rest(*g, until, held->permits);
  }

  void give_back(const std::vector<permits>& removed) {
    for (const permits& each : removed) {
      for (const std::string& gate : each.gates) give_back(returned_permit{gate, each.ticket});
    }
  }

  void park(const parked_message& one) {
    if (is_there(one)) return drop(one);
    const message& m = one.msg;
    parked_row p{s_.next_seq(),
                 s_.declare(m.queue),
                 one.ticket.empty() ? std::min(m.due, kStoredNever) : kStoredNever,
                 one.job,
                 one.since,
                 one.until,
                 one.ticket,
                 m.jobs,
                 static_cast<std::int64_t>(m.data.size())};
    if (!s_.add_body(p.msg, p.queue, m)) return;
    if (const std::optional<claim> key = claim_of(m); key && key->until != held_until::window) {
      const unix_ms until = std::min(m.due, now_ + kUnusedGateStays.count()) + kFinishedGateStays.count();
      prepared(sql::kExtendClaim).run(key->key, key->job, until);
    }
    if (p.due <= now_ || s_.was_cancelled(p.job, p.since) || (p.ticket.empty() && is_met(p.until))) {
      leaving_.push_back(std::move(p));
      return;
    }
    s_.add_delayed(p.due, p.msg, p.queue, p.jobs, p.bytes);
    prepared(sql::kAddParked)
        .run(p.msg, p.queue, p.due, p.job, p.since, blob_view{p.until.gate},
             static_cast<std::int64_t>(one.stored_entries()), blob_view{p.until.from}, blob_view{p.until.to}, p.ticket);
    ++parked_[p.queue];
    ++all_.added_;
    if (p.ticket.empty()) return;
    gate_row& g = find_or_create({p.until.gate, {}});
    g.most = one.most;
    ++g.waiting;
    limits_.insert(g.name);
  }

  /// Removes a row of `parked`, and the message from `delayed` if it is there.
  void remove(const parked_row& p) {
    prepared(sql::kDropParked).run(p.msg);
    --parked_[p.queue];
    if (p.is_delayed) s_.drop_delayed(p.due, p.msg, p.queue);
    if (gate_row* const g = p.waits_for_permit() ? find(p.until.gate) : nullptr) {
      --g->waiting;
      limits_.insert(g->name);
    }
  }

  void let_out(parked_row p) {
    remove(p);
    leaving_.push_back(std::move(p));
  }

  std::vector<parked_row> rows_of_job(const std::string& job) { return all_of(prepared(sql::kParkedJob).query(job)); }

  void finish() {
    for (const std::string& name : filled_) {
      for (parked_row& p : all_of(prepared(sql::kParkedAt).query(blob_view{name}, now_))) {
        if (p.is_delayed && is_met(p.until)) let_out(std::move(p));
      }
    }
    for (const std::string& name : limits_) {
      if (gate_row* const g = find(name)) hand_out_permits(*g);
    }
    std::sort(leaving_.begin(), leaving_.end(), [](const parked_row& a, const parked_row& b) { return a.msg < b.msg; });
    for (const parked_row& p : leaving_) {
      if (p.due > now_) prepared(sql::kSetBodyDue).run(p.msg, now_);
      s_.add_ready(p.queue, s_.next_seq(), p.msg, p.jobs, p.bytes);
    }
    for (const auto& [name, g] : gates_) {
      if (g) save(*g);
    }
    for (const auto& [queue, count] : parked_) {
      if (count != 0) prepared(sql::kCountParked).run(queue, count);
    }
    ++all_.added_;
  }

 private:
  statement& prepared(const char* text) { return all_.prepared(text); }

  static std::vector<parked_row> all_of(rows r) {
    std::vector<parked_row> found;
    while (r.next()) found.push_back(parked_of(r));
    return found;
  }

  gate_row& find_or_create(const kept_gate& kept) {
    if (gate_row* const g = find(kept.gate)) return *g;
    ++all_.added_;
    return gates_[kept.gate].emplace(gate_row{s_.next_seq(), kept.gate, kept.job, kept.owner});
  }

  void save(const gate_row& g) {
    const bool is_idle = limits_.count(g.name) != 0 && g.held <= 0 && g.resting <= 0 && g.waiting <= 0;
    if (is_idle || (g.entries <= 0 && is_numbers_gate(g.name))) {
      prepared(sql::kDropGate).run(g.key);
      return;
    }
    prepared(sql::kSaveGate)
        .run(g.key, g.name, g.job, g.owner, g.expires, g.entries, g.failed,
             std::int64_t{g.sealed} + 2 * std::int64_t{g.order.state}, g.most, g.held, g.resting, g.waiting);
  }

  bool is_met(const gate_condition& until) {
    const gate_row* const g = find(until.gate);
    if (g == nullptr) return until.entries > 0 && !group_of_gate(until.gate).empty();
    if (until.entries > 0 && static_cast<std::uint64_t>(g->entries) >= until.entries) return true;
    return until.from < until.to &&
           prepared(sql::kHasEntry).query(g->key, blob_view{until.from}, blob_view{until.to}).next();
  }

  /// Gives back the permits that only this copy of a job has.
  void drop(const parked_message& copy) {
    const std::optional<permits> held = copy.ticket.empty() ? permits_of(copy.msg) : std::nullopt;
    if (!held) return;
    for (const std::int64_t msg : all_.parked_of_job(copy.job)) {
      const std::optional<permits> other = permits_of(s_.read_bodies({lease{msg}}).front());
      if (other && other->ticket == held->ticket) return;
    }
    give_back(std::vector<permits>{*held});
  }

  bool is_there(const parked_message& one) {
    const gate_row* const g = one.ticket.empty() ? nullptr : find(one.until.gate);
    if (g != nullptr && prepared(sql::kHeldPermit).query(g->key, one.ticket).next()) return true;
    const std::vector<parked_row> same_id = rows_of_job(one.job);
    return std::any_of(same_id.begin(), same_id.end(), [&](const parked_row& p) {
      return p.is_parked(now_) && p.since == one.since && p.ticket == one.ticket && p.until.gate == one.until.gate;
    });
  }

  std::pair<opening_status, std::string> check(const group_opening& opening, std::size_t messages,
                                               const std::vector<claim>& claims) {
    if (const gate_row* const steps = find(opening.step.gate)) {
      rows r = prepared(sql::kEntry).query(steps->key, blob_view{opening.step.key});
      if (r.next()) return {opening_status::earlier, std::string(r.blob(3))};
    }
    if (s_.was_cancelled(opening.ends.job, opening.since)) return {opening_status::cancelled, {}};
    if (messages != opening.messages) return {opening_status::incomplete, {}};
    std::set<std::string_view> keys;
    for (const claim& key : claims) {
      if (!keys.insert(key.key).second || s_.holder_.query(key.key, now_).next()) {
        return {opening_status::id_taken, key.job};
      }
    }
    return {opening_status::opened, {}};
  }

  void publish_staged(std::int64_t n) {
    message m;
    if (rows r = prepared(sql::kStagedMessage).query(n); r.next()) {
      m.queue = r.text(0);
      m.id = r.text(1);
      m.reply = r.text(2);
      m.priority = static_cast<std::uint8_t>(r.integer(3));
      m.due = r.integer(4);
      m.jobs = static_cast<std::uint32_t>(r.count(5));
      m.headers = decode_headers(r.blob(6));
      m.data = body(r.blob(7));
    }
    s_.publish(m, s_.declare(m.queue), now_);
    if (const std::optional<result_chunk> again = restarted_chunk(m)) s_.add_result(*again, now_);
  }

  /// Lets out the message of a ticket if it waits for the rest of its permit.
  void end_wait(const gate_row& g, std::string_view ticket, const std::string& job) {
    for (parked_row& p : rows_of_job(job)) {
      if (p.is_parked(now_) && p.ticket == ticket && p.until.gate == g.name) let_out(std::move(p));
    }
  }

  /// Removes the permits of a ticket. With `lets_out`, also lets its message out if that waits for their rest.
  std::optional<permit_row> drop_held(gate_row& g, const std::string& ticket, bool lets_out = true) {
    permit_row held;
    std::string job;
    {
      rows r = prepared(sql::kHeldPermit).query(g.key, ticket);
      if (!r.next()) return std::nullopt;
      held = {r.integer(0), r.integer(1), permits_in_row(r.text(3))};
      job = r.text(2);
    }
    prepared(sql::kDropPermit).run(held.n);
    g.held = std::max<std::int64_t>(g.held - held.permits, 0);
    if (lets_out && held.rests_until > now_) end_wait(g, ticket, job);
    return held;
  }

  void add_rest(gate_row& g, unix_ms until, std::int64_t permits) {
    const std::string_view none;
    prepared(sql::kAddPermit).run(s_.next_seq(), g.key, until, std::int64_t{0}, none, none, with_permits({}, permits));
    g.resting += permits;
  }

  void plan_again(gate_row& g) {
    if (g.held + g.resting >= all_.most_of(g)) return;
    for (const parked_row& p : all_of(prepared(sql::kPlannedAt).query(blob_view{g.name}, now_))) {
      const std::optional<permit_row> held = p.is_delayed ? drop_held(g, p.ticket, false) : std::nullopt;
      if (!held) continue;
      add_rest(g, held->rests_until, held->permits);
      ++g.waiting;
      set_due(p, kNeverDue);
    }
  }

  void set_due(const parked_row& p, unix_ms due) {
    s_.drop_delayed(p.due, p.msg, p.queue);
    s_.add_delayed(std::min(due, kStoredNever), p.msg, p.queue, p.jobs, p.bytes);
    prepared(sql::kSetParkedDue).run(p.msg, std::min(due, kStoredNever));
    prepared(sql::kSetBodyDue).run(p.msg, due);
  }

  /// The message that is to get the next permit, if there is one.
  std::vector<parked_row> next_waiting(const gate_row& g) {
    std::vector<parked_row> oldest = all_of(prepared(sql::kOldestAhead).query(blob_view{g.name}));
    for (const job_priority p : g.order.now()) {
      if (!oldest.empty()) break;
      oldest = all_of(prepared(sql::kOldestWaiting).query(blob_view{g.name}, blob_view{priority_word(p)}));
    }
    return oldest;
  }

  void hand_out_permits(gate_row& g) {
    // An older program subtracts only one for each row that it removes.
    if (g.held > 0 && !prepared(sql::kHasHolder).query(g.key).next()) g.held = 0;
    const std::int64_t most = g.waiting > 0 ? all_.most_of(g) : g.most;
    usable_rests rests(g, most, now_, prepared(sql::kRestsAfter), prepared(sql::kSetPermits),
                       prepared(sql::kDropPermit));
    while (g.waiting > 0 && g.held < most) {
      std::vector<parked_row> oldest = next_waiting(g);
      if (oldest.empty()) {
        g.waiting = 0;
      } else if (!oldest.front().is_delayed) {
        remove(oldest.front());
      } else {
        const gate_condition& until = oldest.front().until;
        const std::int64_t cost = std::min<std::int64_t>(until.cost(), most);
        const bool fits = g.held + cost <= most;
        if (until.entries == 0) fits ? g.order.started() : g.order.stay(until.priority());
        if (!fits) break;
        g.held += cost;
        give_permits(g, std::move(oldest.front()), cost, rests.take());
      }
    }
    g.expires = 0;
    if (g.held > 0 || g.waiting > 0) return;
    if (rows r = prepared(sql::kLastRest).query(g.key); r.next()) g.expires = r.integer(0);
  }

  void give_permits(gate_row& g, parked_row p, std::int64_t cost, unix_ms rests_until) {
    const bool is_purged = purge_ != nullptr && p.queue == purge_->queue && p.msg <= purge_->delayed_up_to;
    const unix_ms due = std::max(rests_until, is_purged ? now_ + kKeptForPurge : now_);
    const std::string queue = with_permits(all_.queue_name(p.queue), cost);
    if (prepared(sql::kAddPermit).run(s_.next_seq(), g.key, rests_until, due, p.ticket, p.job, queue) == 0)
      g.held -= cost;
    if (due == now_) return let_out(std::move(p));
    --g.waiting;
    set_due(p, due);
  }

  gate_store& all_;
  store& s_;
  const unix_ms now_;
  const purge_state* const purge_;
  std::map<std::string, std::optional<gate_row>> gates_;
  std::set<std::string> filled_;  // gates that got entries
  std::set<std::string> limits_;  // gates whose permits or waiting messages have changed
  std::vector<parked_row> leaving_;
  std::map<queue_key, std::int64_t> parked_;  // changes of `parked_count`
};

gate_answer gate_store::change(const gate_changes& changes, unix_ms now) {
  create_tables();
  gate_change step(*this, now);
  gate_answer answer;
  for (const kept_gate& kept : changes.kept) step.keep(kept);
  for (const gate_entry& entry : changes.entries) answer.earlier.push_back(step.put(entry));
  for (const std::string& name : changes.sealed) {
    if (gate_row* const g = step.find(name)) g->sealed = true;
  }
  for (const std::string& name : changes.finished) {
    gate_row* const g = step.find(name);
    if (g != nullptr && g->owner.empty()) g->expires = now + kFinishedGateStays.count();
  }
  for (const staged_message& one : changes.staged) step.stage(one);
  if (changes.opening) step.open(*changes.opening, answer);
  for (const returned_permit& back : changes.returned) step.give_back(back);
  for (const parked_message& one : changes.parked) step.park(one);
  step.finish();
  return answer;
}

void gate_store::note_ends(const result_chunk& chunk, unix_ms now) {
  gate_changes changes;
  changes.entries = ends_of_children(chunk);
  if (!changes.entries.empty() && exist()) change(changes, now);
}

std::optional<std::string> gate_store::unpark(const std::string& job, unix_ms time, unix_ms now) {
  if (!exist()) return std::nullopt;
  gate_change step(*this, now);
  std::optional<std::string> reply;
  for (parked_row& p : step.rows_of_job(job)) {
    if (!p.is_parked(now) || p.since > time) continue;
    reply = s_.read_bodies({lease{p.msg}}).front().reply;
    step.let_out(std::move(p));
  }
  if (reply) step.finish();
  return reply;
}

bool gate_store::purge_step(purge_state& p, unix_ms now) {
  if (!exist()) return false;
  std::vector<parked_row> found;
  for (rows r = prepared(sql::kParkedIn).query(p.queue, std::int64_t{0});
       found.size() < kPurgeParkedRows && r.next() && r.integer(0) <= p.delayed_up_to;) {
    found.push_back(parked_of(r));
  }
  gate_change step(*this, now, &p);
  std::vector<permits> freed;
  for (const parked_row& each : found) {
    step.remove(each);
    if (!each.is_delayed) continue;
    s_.drop_unrun(each.msg, freed);
    ++p.removed;
  }
  step.give_back(freed);
  step.finish();
  return found.size() == kPurgeParkedRows;
}

std::set<std::int64_t> gate_store::remove_parked(std::set<std::int64_t> msgs, unix_ms now) {
  if (!exist()) return msgs;
  gate_change step(*this, now);
  std::vector<permits> freed;
  for (auto msg = msgs.begin(); msg != msgs.end();) {
    const std::optional<parked_row> p = parked(*msg);
    if (!p || !p->is_delayed) {
      ++msg;
      continue;
    }
    step.remove(*p);
    s_.drop_unrun(*msg, freed);
    msg = msgs.erase(msg);
  }
  step.give_back(freed);
  step.finish();
  return msgs;
}

void gate_store::return_permits(const std::vector<permits>& removed, unix_ms now) {
  if (removed.empty() || !exist()) return;
  gate_change step(*this, now);
  step.give_back(removed);
  step.finish();
}

}  // namespace leveret::core::sqlite
