// The part of store.hpp for queries and changes by people: remove dead jobs, cancel jobs, publish reports, list
// messages.
#include <algorithm>
#include <cstring>

#include "message/ids.hpp"
#include "transports/cancelled.hpp"
#include "transports/replayed.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kReviseRows = 200;
/// The number of messages to count in front of a message, and behind it. It takes some milliseconds.
constexpr std::int64_t kMaxCounted = 100'000;

struct sought {
  std::optional<std::pair<std::int64_t, message_key>> found;  // its place, as cursors name it, and its message
  bool more = false;                                          // not all messages were searched
};

/// Finds the message that has a line with this id: a job that was retried, replayed or returned. The newest messages
/// come first, because the message was published recently. Delayed ones come in the order of their due times.
sought seek_line(connection& db, gate_store& gates, const browse_query& query, queue_key queue, unix_ms now) {
  const char* const places = query.state == message_state::ready
                                 ? "SELECT seq, msg, bytes, 1 FROM ready WHERE queue = ?1 ORDER BY seq DESC LIMIT ?2"
                             : query.state == message_state::running
                                 ? "SELECT seq, msg, bytes, queue = ?1 FROM leased ORDER BY msg DESC LIMIT ?2"
                                 : "SELECT due, msg, bytes, queue = ?1 FROM delayed ORDER BY due LIMIT ?2";
  statement all(db, places);
  statement text(db, "SELECT data FROM body WHERE msg = ?1");
  const std::string id = '"' + query.id + '"';
  sought out;
  std::int64_t looked = 0;
  std::int64_t bytes = 0;
  rows r = all.query(queue, kSoughtMessages + 1);
  while (r.next()) {
    if (query.state == message_state::delayed && r.integer(0) == kStoredNever) break;
    out.more = ++looked > kSoughtMessages || bytes > kSoughtBytes;
    if (out.more) return out;
    if (r.integer(3) == 0 || (query.state == message_state::delayed && gates.is_parked(r.integer(1), now))) continue;
    bytes += r.count(2);
    rows line = text.query(r.integer(1));
    if (!line.next()) continue;
    const std::string_view data = line.blob(0);
    // Ten times as fast as SQL's instr.
    if (::memmem(data.data(), data.size(), id.data(), id.size()) == nullptr) continue;
    out.found.emplace(r.integer(0), r.integer(1));
    return out;
  }
  return out;
}

}  // namespace

browse_page store::dead_with_ids(queue_key queue, const std::string& name, const std::set<std::string>& ids) {
  statement with_id(db_, sql::kDeadWithId);
  std::map<std::int64_t, browse_entry> found;
  for (const std::string& id : ids) {
    for (rows r = with_id.query(queue, id); r.next();) {
      found[r.integer(0)] = {std::to_string(r.integer(0)), id, name, std::string(r.text(1))};
    }
  }
  browse_page page;
  for (auto& each : found) page.entries.push_back(std::move(each.second));
  return page;
}

bool store::revise_step(revise_state& r, const std::string& name, const std::vector<std::string>& ids,
                        const dead_decision& decide, unix_ms now) {
  if (r.up_to < 0) r.up_to = last_seq();
  const std::size_t most = room(0).jobs_in_a_step(kReviseRows);
  browse_page page;
  if (ids.empty()) {
    page = dead_page(r.queue, name, r.after, most);
  } else {
    const auto first = ids.begin() + r.after;
    auto last = first;
    statement size_of(db_, "SELECT sum(length(CAST(record AS BLOB))) FROM dead WHERE id = ?1");
    for (std::size_t n = 0, bytes = 0; last != ids.end() && n < most && bytes < kDeadPageBytes; ++n, ++last) {
      if (rows size = size_of.query(*last); size.next()) bytes += static_cast<std::size_t>(size.integer(0));
    }
    page = dead_with_ids(r.queue, name, {first, last});
    page.more = last != ids.end();
    r.after = last - ids.begin();
  }
  bool is_over = false;
  for (const browse_entry& e : page.entries) {
    if (is_over) break;
    const std::int64_t n = std::stoll(e.cursor);
    if (n > r.up_to) return !ids.empty() && page.more;
    if (ids.empty()) r.after = n;
    const dead_fate fate = decide_with_reply(
        decide, e, [this](const std::string& id) { return results_of(id); },
        [this, now](const std::string& key) { return holder_.query(key, now).next(); });
    is_over = fate.is_last;
    if (fate.stays) continue;
    if (fate.publish) {
      // A job is replayed without its idempotency key if another job has that now.
      static_cast<void>(find_other_holder(*fate.publish, now, fate.claim_prefix));
      publish(*fate.publish, declare(fate.publish->queue), now);
      if (const auto again = replayed_chunk(e, *fate.publish)) add_result(*again, now);
    }
    if (fate.result) add_result(*fate.result, now);
    for (const message& notice : fate.notices) publish(notice, declare(notice.queue), now);
    drop_dead_.run(n);
    --tallies_[r.queue].dead;
    ++r.left;
  }
  return page.more && !is_over;
}

std::optional<std::int64_t> store::ready_place(message_key msg, queue_key queue) {
  for (statement* look : {&ready_place_, &ready_search_}) {  // at its first place, or at another one after a delay
    if (rows r = look->query(queue, msg); r.next()) return r.integer(0);
  }
  return std::nullopt;
}

bool store::remove_waiting(message_key msg, queue_key queue, unix_ms due, std::int64_t jobs, unix_ms now) {
  if (!drop_delayed(due, msg, queue)) {
    const std::optional<std::int64_t> seq = ready_place(msg, queue);
    if (!seq) return false;
    drop_one_ready_.run(queue, *seq);
    tally& t = tallies_[queue];
    --t.ready;
    t.ready_jobs -= jobs;
  }
  std::vector<permits> freed;
  drop_unrun(msg, freed);
  gates_.return_permits(freed, now);
  return true;
}

bool store::was_cancelled(const std::string& job, unix_ms since) {
  rows r = cancelled_until_.query(job);
  return r.next() && r.integer(0) >= since + kCancelledTtl;
}

cancel_outcome store::cancel(const cancellation& job, unix_ms now) {
  struct row {
    message_key msg = 0;
    queue_key queue = 0;
    std::int64_t jobs = 0;
    std::string reply;
    unix_ms due = 0;
  };
  const auto look = [this](const std::string& message_id) {
    rows r = where_is_.query(message_id);
    return r.next() ? std::optional<row>({r.integer(0), r.integer(1), r.count(2), std::string(r.text(3)), r.integer(4)})
                    : std::nullopt;
  };
  const unix_ms time = job.time_at(now);
  std::optional<std::string> reply = gates_.unpark(job.id, time, job.result.empty(), now);  // set if the job waits
  const bool may_end = !job.result.empty();
  std::optional<row> found = reply || !may_end ? std::nullopt : look(job.message_id);
  if (may_end && !reply && !found) {  // a replayed dead job is in a message of its own
    statement latest(db_,
                     "SELECT data FROM result WHERE id = ?1 AND first_line = ?2 AND last_line = ?2 ORDER BY n DESC "
                     "LIMIT 1");
    rows r = latest.query(job.message_id, static_cast<std::int64_t>(job.line));
    if (r.next()) found = look(replayed_in(r.blob(0)));
  }
  if (found && (is_leased_.query(found->msg).next() || gates_.is_parked(found->msg, now))) found.reset();
  if (found) reply = found->reply;
  bool removed = false;
  if (found && found->jobs == 1) {
    lease place;
    place.msg = found->msg;
    place.queue = found->queue;
    message waiting = std::move(read_bodies({place}).front());
    if (rows name = queue_name_.query(found->queue); name.next()) waiting.queue = name.text(0);
    removed = !needs_worker_to_end(waiting) && remove_waiting(found->msg, found->queue, found->due, found->jobs, now);
    if (const auto notice = removed ? notice_of_cancelled(waiting, job, now) : std::nullopt) {
      publish(*notice, declare(notice->queue), now);
    }
    if (removed && !found->reply.empty() && options_.record_ttl.count() > 0) {
      add_result(record_of_cancelled(job, waiting.queue, waiting.data.view(), now), now);
    }
  }
  if (!removed) {
    if (job.frees_id() && !is_unique_id(job.message_id)) release_id(job, now);
    add_cancelled_.run(next_seq(), job.id, time + kCancelledTtl, std::int64_t{job.terminate});
    rings_ |= reply_interest(kCancelledBell);
  }
  if (!reply || !may_end) return cancel_outcome::asked;
  result_chunk chunk;
  chunk.id = job.message_id;
  chunk.reply = *reply;
  chunk.first_line = chunk.last_line = job.line;
  chunk.data = job.result;
  add_result(chunk, now);
  return cancel_outcome::ended;
}

bool store::end_delay(queue_key queue, const std::string& message_id, unix_ms now) {
  message_key msg = 0;
  unix_ms due = 0;
  std::int64_t jobs = 0;
  std::int64_t bytes = 0;
  {
    statement find(db_, "SELECT msg, due, jobs, length(data) FROM body WHERE id = ?1 AND queue = ?2");
    rows r = find.query(message_id, queue);
    if (!r.next()) return false;
    msg = r.integer(0);
    due = r.integer(1);
    jobs = r.count(2);
    bytes = r.count(3);
  }
  if (due <= now || gates_.is_parked(msg, now) || !drop_delayed(due, msg, queue)) return false;
  statement(db_, "UPDATE body SET due = ?2 WHERE msg = ?1").run(msg, now);
  add_ready(queue, next_seq(), msg, jobs, bytes);
  return true;
}

std::vector<cancelled_job> store::cancelled_after(std::int64_t& cursor, std::size_t limit) {
  std::vector<cancelled_job> out;
  rows r = cancelled_after_.query(cursor, static_cast<std::int64_t>(limit));
  while (r.next()) {
    cursor = r.integer(0);
    out.push_back({std::string(r.text(1)), r.integer(2) != 0, r.integer(3) - kCancelledTtl, cursor});
  }
  return out;
}

void store::set_report(const report& r, unix_ms now) {
  set_report_.run(r.kind, r.id, now, now + r.ttl.count(), r.body);
}

std::vector<report> store::reports(const std::string& kind, const std::string& id, unix_ms now) {
  std::vector<report> out;
  const auto read = [&](rows r) {
    while (r.next()) {
      report one;
      one.kind = kind;
      one.id = r.text(0);
      one.time = r.integer(1);
      one.body = r.text(2);
      out.push_back(std::move(one));
    }
  };
  if (id.empty()) {
    read(reports_.query(kind, now));
  } else {
    read(one_report_.query(kind, now, id));
  }
  return out;
}

void store::describe(browsed_message& found, message_key msg, queue_key queue, message_state state, const seat& here) {
  if (state == message_state::running) {
    statement holder(db_, sql::kHolderOf);
    rows r = holder.query(msg);
    if (!r.next()) return;
    std::uint32_t beats = 0;
    found.holder = r.integer(0);
    found.holder_gone =
        r.text(1) != boot_ || here.judge({r.integer(2), r.integer(3), r.integer(4)}, beats) == life::dead;
    return;
  }
  if (state != message_state::ready) return;
  const std::optional<std::int64_t> seq = ready_place(msg, queue);
  if (!seq) return;
  // Counts from the nearer end, because the queue's row has the total.
  const auto count = [&](const char* text) {
    statement jobs(db_, text);
    rows r = jobs.query(queue, *seq, kMaxCounted);
    return r.next() ? std::pair(r.count(0), r.count(1) < kMaxCounted) : std::pair(std::int64_t{0}, false);
  };
  const auto [before, all] = count(sql::kJobsBefore);
  found.jobs_before = static_cast<std::uint64_t>(before);
  if (all) return;
  const auto [behind, to_the_end] = count(sql::kJobsFrom);
  found.more_before = !to_the_end;
  if (!to_the_end) return;
  statement total(db_, sql::kReadyJobs);
  rows r = total.query(queue);
  if (r.next()) found.jobs_before = static_cast<std::uint64_t>(std::max(before, r.count(0) - behind));
}

message_page store::browse(const browse_query& query, queue_key queue, const browse_place& after, unix_ms now,
                           std::size_t bytes, const seat& here) {
  struct place {
    std::int64_t first = 0;
    lease l;
  };
  std::vector<place> found;
  message_page page;
  const auto limit = static_cast<std::int64_t>(query.limit) + 1;
  const auto read = [&](rows r) {
    std::size_t taken = 0;
    while (r.next()) {
      if (query.state == message_state::delayed && gates_.is_parked(r.integer(1), now)) continue;
      if (found.size() == query.limit || (!found.empty() && taken >= bytes)) {
        page.more = true;
        return;
      }
      place p;
      p.first = r.integer(0);
      p.l.msg = r.integer(1);
      p.l.queue = queue;
      taken += static_cast<std::size_t>(r.count(2));
      found.push_back(p);
    }
  };
  if (!query.id.empty()) {
    rows r = where_is_.query(query.id);
    while (r.next()) {
      if (r.integer(1) != queue) continue;
      place p;
      p.l.msg = r.integer(0);
      p.l.queue = queue;
      rows leased = is_leased_.query(p.l.msg);
      const message_state state = leased.next()        ? message_state::running
                                  : r.integer(4) > now ? message_state::delayed
                                                       : message_state::ready;
      if (state == query.state && !gates_.is_parked(p.l.msg, now)) found.push_back(p);
    }
    std::string_view root;
    std::uint32_t line = 0;
    if (found.empty() && split_job_id(query.id, root, line)) {
      const sought job = seek_line(db_, gates_, query, queue, now);
      page.more = job.more;
      if (job.found) {
        place p;
        p.first = job.found->first;
        p.l.msg = job.found->second;
        p.l.queue = queue;
        found.push_back(p);
      }
    }
  } else if (query.state == message_state::ready) {
    read(ready_after_.query(queue, after.first, limit));
  } else if (query.state == message_state::running) {
    read(leased_after_.query(queue, after.first, limit));
  } else {
    read(delayed_of_.query(queue, after.first, after.second, kStoredNever));
  }
  std::vector<lease> leases;
  leases.reserve(found.size());
  for (const place& p : found) leases.push_back(p.l);
  std::vector<message> bodies = read_bodies(leases);
  for (std::size_t i = 0; i < bodies.size(); ++i) {
    browsed_message b;
    b.cursor = std::to_string(found[i].first);
    if (query.state == message_state::delayed) b.cursor += "/" + std::to_string(found[i].l.msg);
    b.msg = std::move(bodies[i]);
    b.msg.queue = query.queue;
    if (!query.id.empty() && (query.counts || query.state != message_state::ready))
      describe(b, found[i].l.msg, queue, query.state, here);
    page.entries.push_back(std::move(b));
  }
  return page;
}

}  // namespace leveret::core::sqlite
