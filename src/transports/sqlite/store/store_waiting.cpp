// The part of store.hpp that finds messages in all queues, and ends jobs that wait.
#include <algorithm>
#include <cstring>

#include "message/claim.hpp"
#include "transports/join_notices.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

bool store::seek(const std::vector<std::string>& jobs, std::set<message_key>& found) {
  std::vector<std::string> texts;
  texts.reserve(jobs.size());
  for (const std::string& job : jobs) texts.push_back('"' + job + '"');
  statement text(db_, "SELECT data FROM body WHERE msg = ?1");
  std::unordered_set<message_key> seen;
  // Returns whether it has stopped before the end.
  const auto read = [&](const std::string& select) {
    statement all(db_, select.c_str());
    std::int64_t count = 0;
    std::int64_t bytes = 0;
    for (rows r = all.query(); r.next();) {
      if (seen.count(r.integer(0)) != 0) continue;
      if (++count > kSoughtMessages || bytes > kSoughtBytes) return true;
      seen.insert(r.integer(0));
      rows one = text.query(r.integer(0));
      const std::string_view data = one.next() ? one.blob(0) : std::string_view();
      bytes += static_cast<std::int64_t>(data.size());
      // Ten times as fast as SQL's instr.
      const auto is_in_it = [data](const std::string& id) {
        return !data.empty() && ::memmem(data.data(), data.size(), id.data(), id.size()) != nullptr;
      };
      if (std::any_of(texts.begin(), texts.end(), is_in_it)) found.insert(r.integer(0));
    }
    return false;
  };
  const message_key indexed = jobs == std::vector<std::string>{kEveryJob} ? 0 : index_.find(jobs, found);
  const std::string newest = "SELECT msg FROM body WHERE msg > " + std::to_string(indexed) + " ORDER BY msg DESC";
  if (indexed != 0 && !read(newest)) return false;
  static_cast<void>(read("SELECT msg FROM leased"));
  static_cast<void>(read("SELECT msg FROM delayed ORDER BY due"));
  return read(newest);
}

found_messages store::find_message(const message_search& search, const seat& here, unix_ms now) {
  found_messages found;
  std::set<message_key> keys;
  for (const std::string& id : search.message_ids) {
    for (rows r = where_is_.query(id); r.next();) keys.insert(r.integer(0));
  }
  std::map<std::int64_t, browse_entry> dead;
  statement dead_of(db_, "SELECT n, (SELECT name FROM queue WHERE queue = dead.queue), record FROM dead WHERE id = ?1");
  statement cancellation_of(db_, "SELECT terminate, expires, n FROM cancelled WHERE id = ?1");
  for (const std::string& job : std::set<std::string>(search.jobs.begin(), search.jobs.end())) {
    for (const message_key msg : gates_.parked_of_job(job)) keys.insert(msg);
    for (rows r = dead_of.query(job); r.next();) {
      dead[r.integer(0)] = {std::to_string(r.integer(0)), job, std::string(r.text(1)), std::string(r.text(2))};
    }
    if (rows r = cancellation_of.query(job); r.next()) {
      found.cancelled.push_back({job, r.integer(0) != 0, r.integer(1) - kCancelledTtl, r.integer(2)});
    }
  }
  for (auto& each : dead) found.dead.push_back(std::move(each.second));
  found.more = search.seek && seek(search.jobs, keys);

  statement queue_of(db_, "SELECT queue, (SELECT name FROM queue WHERE queue = body.queue) FROM body WHERE msg = ?1");
  statement counted_lease(db_, sql::kCountedLease);
  for (const message_key msg : keys) {
    rows queue = queue_of.query(msg);
    if (!queue.next()) continue;
    browsed_message& one = found.messages.emplace_back();
    if (const std::optional<parked_row> p = gates_.parked(msg); p && p->is_parked(now)) {
      const browse_query of_job{{}, message_state::parked, p->job, {}, 1, search.counts};
      one = std::move(gates_.browse(of_job, std::nullopt, msg - 1, now, SIZE_MAX).entries.at(0));
      one.state = message_state::parked;
      continue;
    }
    one.msg = std::move(read_bodies({lease{msg}}).front());
    one.msg.queue = queue.text(1);
    one.state = is_leased_.query(msg).next() ? message_state::running
                : one.msg.due > now          ? message_state::delayed
                                             : message_state::ready;
    if (search.counts || one.state == message_state::running) describe(one, msg, queue.integer(0), one.state, here);
    if (one.state != message_state::running) continue;
    if (rows r = counted_lease.query(msg); r.next()) one.taken_after = r.integer(0);
  }
  return found;
}

std::vector<bool> store::end_waiting(const std::vector<waiting_change>& changes, unix_ms now) {
  struct place {
    message_key msg = 0;
    queue_key queue = 0;
    unix_ms due = 0;
  };
  std::vector<place> places(changes.size());
  std::vector<bool> made(changes.size());
  std::set<message_key> held;
  statement all_held(db_, "SELECT msg FROM leased");
  for (rows r = all_held.query(); r.next();) held.insert(r.integer(0));
  std::set<message_key> removed;
  for (std::size_t i = 0; i < changes.size(); ++i) {
    const message& seen = changes[i].seen;
    const std::optional<queue_key> queue = find_queue(seen.queue);
    for (rows r = where_is_.query(seen.id); r.next();) {
      if (r.integer(1) != queue || r.integer(2) != seen.jobs || !held.insert(r.integer(0)).second) continue;
      places[i] = {r.integer(0), r.integer(1), r.integer(4)};
      made[i] = true;
      if (!changes[i].rest) removed.insert(r.integer(0));
    }
  }
  // Parked messages first, because the permits of the others would let them out.
  removed = gates_.remove_parked(std::move(removed), now);

  statement set_body(db_, "UPDATE body SET jobs = ?2, headers = ?3, data = ?4 WHERE msg = ?1");
  statement set_delayed(db_, "UPDATE delayed SET jobs = ?3, bytes = ?4 WHERE due = ?1 AND msg = ?2");
  statement set_ready(db_, "UPDATE ready SET jobs = ?3, bytes = ?4 WHERE queue = ?1 AND seq = ?2");
  for (std::size_t i = 0; i < changes.size(); ++i) {
    const auto [msg, queue, due] = places[i];
    const std::optional<message>& rest = changes[i].rest;
    if (made[i] && removed.count(msg) != 0) made[i] = remove_waiting(msg, queue, due, changes[i].seen.jobs, now);
    if (!made[i] || !rest) continue;
    const std::int64_t jobs = rest->jobs;
    const auto bytes = static_cast<std::int64_t>(rest->data.size());
    if (set_delayed.run(due, msg, jobs, bytes) == 0) {
      made[i] = set_ready.run(queue, ready_place(msg, queue).value_or(-1), jobs, bytes) != 0;
      if (!made[i]) continue;
      tallies_[queue].ready_jobs += jobs - changes[i].seen.jobs;
    }
    set_body.run(msg, jobs, blob_view{encode_headers(rest->headers)}, blob_view{rest->data.view()});
  }

  std::vector<message> notices;
  std::size_t stored = 0;
  for (std::size_t i = 0; i < changes.size(); ++i) {
    if (!made[i]) continue;
    for (const result_chunk& chunk : changes[i].results) add_result(chunk, now);
    stored += changes[i].results.size();
    notices.insert(notices.end(), changes[i].notices.begin(), changes[i].notices.end());
  }
  for (const message& m : join_notices(std::move(notices))) publish(m, declare(m.queue), now);
  if (stored > 0) trim_results(now, 2 * stored);
  return made;
}

bool store::replace_waiting(const job_replacement& what, unix_ms now) {
  const core::claim key = claim_of(what.successor).value_or(core::claim{});
  std::string value;  // next to a broker, it has a mark besides the job's id
  if (rows r = holder_.query(key.key, now); r.next()) value = r.text(0);
  if (value.empty() || drop_claim_of_job_.run(key.key, key.job) == 0 || !what.seen) return false;
  const bool made = end_waiting({{*what.seen}}, now).front();
  add_claim(key.key, value, key.expires, now);
  if (made) publish(what.successor, declare(what.successor.queue), now);
  return made;
}

}  // namespace leveret::core::sqlite
