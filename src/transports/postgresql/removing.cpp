#include "transports/postgresql/removing.hpp"

#include <algorithm>
#include <chrono>
#include <map>
#include <optional>
#include <set>
#include <utility>

#include "codec/child_ends.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/cancelled.hpp"
#include "transports/postgresql/client/gate_rows.hpp"
#include "transports/postgresql/client/message_rows.hpp"
#include "transports/postgresql/reading.hpp"
#include "transports/replayed.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr std::size_t kCancelStep = 2000;
constexpr std::size_t kReviseStep = 200;

struct stored_message {
  std::int64_t msg = 0;
  message content;
};
using stored_by_id = std::map<std::string, stored_message>;

void find_by_id(session& db, const std::set<std::string>& ids, stored_by_id& found) {
  if (ids.empty()) return;
  for (const row& each : db.call("v1_bodies_by_id", {array(std::vector(ids.begin(), ids.end()))})) {
    found.emplace(each.text(2), stored_message{each.number(0), read_message(each)});
  }
}

/// The message of each job, or null. `found` keeps them.
std::vector<const stored_message*> messages_of(session& db, const std::vector<cancellation>& jobs,
                                               stored_by_id& found) {
  std::set<std::string> ids;
  for (const cancellation& job : jobs) ids.insert(job.message_id);
  find_by_id(db, ids, found);
  // A replayed job is in a message of its own, which its latest result names. So is one with a chosen id.
  for (const auto& each : found) ids.erase(each.first);
  std::map<std::pair<std::string, std::uint32_t>, std::string> moved_to;
  for (const result_chunk& r :
       ids.empty() ? std::vector<result_chunk>() : fetch_results(db, {ids.begin(), ids.end()})) {
    if (r.first_line == r.last_line) moved_to[{r.id, r.first_line}] = replayed_in(r.data);
  }
  ids.clear();
  for (const auto& each : moved_to) ids.insert(each.second);
  ids.erase("");
  find_by_id(db, ids, found);
  std::vector<const stored_message*> messages;
  for (const cancellation& job : jobs) {
    auto at = found.find(job.message_id);
    if (at == found.end()) at = found.find(moved_to[{job.message_id, job.line}]);
    messages.push_back(at == found.end() ? nullptr : &at->second);
  }
  return messages;
}

void cancel_step(requests& server, session& db, const std::vector<cancellation>& jobs,
                 std::vector<cancel_outcome>& outcomes) {
  stored_by_id found;
  const std::vector<const stored_message*> messages = messages_of(db, jobs, found);
  const unix_ms now = server.events().wall();
  array cancellations;
  array results;
  array ends;
  array records;
  array notices;
  std::set<std::int64_t> noticed;
  for (std::size_t i = 0; i < jobs.size(); ++i) {
    const cancellation& job = jobs[i];
    const stored_message* const m = job.result.empty() ? nullptr : messages[i];
    const bool removable = m != nullptr && m->content.jobs == 1 && !needs_worker_to_end(m->content);
    const std::string key = !job.frees_id() || is_unique_id(job.message_id) ? std::string() : key_of_id(job.message_id);
    cancellations.add_row(job.id, job.time_at(now), job.terminate, m == nullptr ? 0 : m->msg, removable, key,
                          key.empty() ? key : released_note(key));
    if (job.result.empty()) continue;
    // Only the server knows whether the job is parked, and whether it is a child.
    const result_chunk result{job.message_id, reply_of_group({}), job.line, job.line, job.result};
    add_result(results, as_bigint(i), result, server.lim());
    for (const gate_entry& end : ends_of_children(result)) add_entry(ends, as_bigint(i), end);
    if (!removable || !noticed.insert(m->msg).second) continue;
    if (!m->content.reply.empty() && server.lim().keep_records().count() > 0) {
      add_result(records, m->msg, record_of_cancelled(job, m->content.queue, {}, now), server.lim());
    }
    if (const std::optional<message> notice = notice_of_cancelled(m->content, job, now)) {
      db.declare(notice->queue);
      add_message(notices, m->msg, *notice, now);
    }
  }
  const std::int64_t note_ms = kNotedFor / std::chrono::milliseconds(1);
  const rows ended = db.call("v1_cancel", {cancellations, results, ends, records, notices, note_ms});
  const std::size_t first = outcomes.size();
  outcomes.resize(first + jobs.size(), cancel_outcome::asked);
  for (const row& each : ended) {
    if (!jobs.at(each.count(0)).result.empty()) outcomes.at(first + each.count(0)) = cancel_outcome::ended;
  }
}

/// Removes the dead jobs that do not stay, and publishes their replacements. Returns how many it removed.
std::uint64_t revise_step(requests& server, session& db, const std::string& queue, const browse_page& page,
                          const dead_decision& decide, bool& is_over) {
  std::map<std::string, std::vector<result_chunk>> ends;
  const auto ends_of = [&](const std::string& id) {
    const auto known = ends.find(id);
    return known != ends.end() ? known->second : ends[id] = fetch_results(db, {id});
  };
  std::map<std::string, std::function<void()>> if_id_taken;  // by cursor
  std::vector<std::string> claimed_ids;
  std::set<std::string> claimed_keys;
  const auto is_held = [&](const std::string& key) {
    const std::string none;
    return claimed_keys.count(key) != 0 ||
           !db.call("v1_exchange", {key, none, none, std::int64_t{0}}).first().view(0).empty();
  };
  std::vector<std::int64_t> chosen;
  array messages;
  array results;
  std::vector<gate_entry> child_ends;
  for (const browse_entry& entry : page.entries) {
    if (is_over) break;
    const dead_fate fate = decide_with_reply(decide, entry, ends_of, is_held);
    is_over = fate.is_last;
    if (fate.stays) continue;
    const std::int64_t n = chosen.emplace_back(std::stoll(entry.cursor));
    if (fate.result) {
      add_result(results, n, *fate.result, server.lim());
      for (gate_entry& end : ends_of_children(*fate.result)) child_ends.push_back(std::move(end));
    }
    for (const message& notice : fate.notices) {
      db.declare(notice.queue);
      add_message(messages, n, notice, server.events().wall());
    }
    if (!fate.publish) continue;
    if (fate.if_id_taken) {
      if_id_taken[entry.cursor] = fate.if_id_taken;
      claimed_ids.push_back(entry.id);
      claimed_keys.insert(claim_of(*fate.publish).value_or(claim{}).key);
    }
    db.declare(fate.publish->queue);
    add_message(messages, n, *fate.publish, server.events().wall(), fate.claim_prefix);
    if (const auto again = replayed_chunk(entry, *fate.publish)) add_result(results, n, *again, server.lim());
  }
  if (chosen.empty()) return 0;
  if (!child_ends.empty()) {  // first, because only this can be repeated
    array entries;
    for (std::size_t i = 0; i < child_ends.size(); ++i) add_entry(entries, as_bigint(i), child_ends[i]);
    db.call("v1_keep_results", {array(), entries});
  }
  const std::size_t removed =
      db.call("v1_revise_dead", {word{queue}, array(chosen), messages, results}).first().count(0);
  if (removed == chosen.size() || claimed_ids.empty()) return removed;
  // A sender has taken an id in the meantime.
  const browse_page left = read_dead_page(db.call("v1_dead_by_id", {word{queue}, array(claimed_ids)}), queue, SIZE_MAX);
  for (const browse_entry& entry : left.entries) {
    if (const auto tell = if_id_taken.find(entry.cursor); tell != if_id_taken.end()) tell->second();
  }
  return removed;
}

[[noreturn]] void cannot_call(const std::string& doing, const address& at) {
  throw unsupported("cannot " + doing + " on " + at.shown +
                    ": this role has no right to it, or an earlier release has set up the schema; run leveret setup as "
                    "the schema's owner, who can give a role its rights: SELECT " +
                    at.schema + ".allow('ROLE', 'worker')");
}

/// At most `count` elements, from the index `first` on.
template <class T>
std::vector<T> part_of(const std::vector<T>& all, std::size_t first, std::size_t count) {
  return {all.data() + first, all.data() + std::min(first + count, all.size())};
}

}  // namespace

void cancel(requests& server, std::vector<cancellation> jobs, transport::reply<std::vector<cancel_outcome>> then) {
  using outcomes = std::vector<cancel_outcome>;
  server.ask<outcomes>("cancel jobs", std::move(then),
                       [&server, jobs = std::move(jobs), done = outcomes()](session& db) mutable {
                         cancel_step(server, db, part_of(jobs, done.size(), kCancelStep), done);
                         return done.size() == jobs.size() ? std::optional(done) : std::nullopt;
                       });
}

void end_waiting(requests& server, std::vector<waiting_change> changes, transport::reply<std::vector<bool>> then) {
  const std::string doing = "end waiting jobs";
  server.ask<std::vector<bool>>(doing, std::move(then), [&server, doing, changes = std::move(changes)](session& db) {
    const unix_ms now = server.events().wall();
    array messages;
    array seen(array::of::numbers);
    array results;
    array ends;
    array notices;
    for (std::size_t i = 0; i < changes.size(); ++i) {
      const waiting_change& change = changes[i];
      message nothing;
      nothing.id = change.seen.id;
      nothing.queue = change.seen.queue;
      add_message(messages, as_bigint(i), change.rest.value_or(nothing), now);
      seen.add(std::int64_t{change.seen.jobs});
      for (const result_chunk& chunk : change.results) {
        add_result(results, as_bigint(i), chunk, server.lim());
        for (const gate_entry& end : ends_of_children(chunk)) add_entry(ends, as_bigint(i), end);
      }
      for (const message& notice : change.notices) {
        db.declare(notice.queue);
        add_message(notices, as_bigint(i), notice, now);
      }
    }
    const std::optional<rows> answer = db.call_newer("v1_end_waiting", {messages, seen, results, ends, notices});
    if (!answer) cannot_call(doing, server.at());
    std::vector<bool> made(changes.size());
    for (const row& each : *answer) made.at(each.count(0)) = true;
    return made;
  });
}

void replace_waiting(requests& server, job_replacement what, transport::reply<bool> then) {
  const std::string doing = "replace a waiting job";
  server.ask<bool>(doing, std::move(then), [&server, doing, what = std::move(what)](session& db) {
    const unix_ms now = server.events().wall();
    array successors;
    array seen;
    db.declare(what.successor.queue);
    add_message(successors, 0, what.successor, now);
    if (what.seen) {
      message nothing;
      nothing.id = what.seen->id;
      nothing.queue = what.seen->queue;
      add_message(seen, 0, nothing, now);
    }
    const std::optional<rows> answer = db.call_newer("v1_replace_waiting", {successors, seen});
    if (!answer) cannot_call(doing, server.at());
    return answer->first().flag(0);
  });
}

void erase(requests& server, erasure what, transport::done then) {
  server.tell("erase jobs", std::move(then), [&server, what = std::move(what)](session& db) {
    array ids(array::of::bytes);
    array before(array::of::bytes);
    array instead(array::of::bytes);
    for (const erasure::chunk& chunk : what.chunks) {
      ids.add(chunk.id);
      before.add(chunk.data);
      instead.add(chunk.instead);
    }
    if (!db.call_newer("v1_erase", {ids, before, instead, array(what.gates), array(what.progress)})) {
      cannot_call("erase jobs", server.at());
    }
  });
}

void purge(requests& server, const std::string& queue, transport::reply<std::uint64_t> then) {
  struct progress {
    std::vector<const char*> states;  // the last one is next
    std::int64_t up_to = 0;           // messages that are published during the purge stay
    std::int64_t place = INT64_MIN;
    std::uint64_t removed = 0;
  };
  const std::string doing = "purge \"" + queue + "\"";
  // Parked and delayed messages first, because they may become ready.
  progress p{is_dead_queue(queue) ? std::vector{"dead"} : std::vector{"ready", "delayed", "parked"}};
  const auto step = [&server, name = std::string(without_dead(queue)), doing, p](session& db) mutable {
    need_queue(db, name, doing, server.at());
    if (p.up_to == 0) p.up_to = db.call("v1_last_number", {}).first().number(0);
    const rows answer = db.call("v1_purge", {word{name}, word{p.states.back()}, p.up_to, p.place});
    p.removed += answer.first().count(1);
    p.place = answer.first().is_null(0) ? INT64_MIN : answer.first().number(0);
    if (answer.first().is_null(0)) p.states.pop_back();
    return p.states.empty() ? std::optional(p.removed) : std::nullopt;
  };
  server.ask<std::uint64_t>(doing, std::move(then), step);
}

void revise_dead(requests& server, const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                 transport::reply<std::uint64_t> then) {
  struct progress {
    std::int64_t up_to = 0;  // jobs that die in the meantime stay
    std::int64_t after = 0;
    std::size_t ids_done = 0;
    std::uint64_t removed = 0;
  };
  const std::string doing = "change the dead jobs of \"" + queue + "\"";
  auto step = [&server, queue, ids = std::move(ids), decide = std::move(decide), doing,
               p = progress()](session& db) mutable {
    need_queue(db, queue, doing, server.at());
    if (p.up_to == 0) p.up_to = db.call("v1_last_number", {}).first().number(0);
    const std::size_t most = dead_that_fit(db, queue, p.after, kReviseStep, part_of(ids, p.ids_done, kReviseStep));
    const std::vector<std::string> some = part_of(ids, p.ids_done, most);
    browse_page page = read_dead_page(ids.empty() ? db.call("v1_dead", {word{queue}, p.after, as_bigint(most)})
                                                  : db.call("v1_dead_by_id", {word{queue}, array(some)}),
                                      queue, SIZE_MAX);
    while (!page.entries.empty() && std::stoll(page.entries.back().cursor) > p.up_to) page.entries.pop_back();
    bool is_over = false;
    p.removed += revise_step(server, db, queue, page, decide, is_over);
    p.ids_done += some.size();
    if (!page.entries.empty()) p.after = std::stoll(page.entries.back().cursor);
    const bool more = ids.empty() ? page.entries.size() == most : p.ids_done < ids.size();
    return more && !is_over ? std::nullopt : std::optional(p.removed);
  };
  server.ask<std::uint64_t>(doing, std::move(then), std::move(step));
}

}  // namespace leveret::core::postgresql
