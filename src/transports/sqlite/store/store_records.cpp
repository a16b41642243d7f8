// The part of store.hpp for results, dead jobs, owners, statistics and purges.
#include <unistd.h>

#include <algorithm>
#include <array>
#include <charconv>

#include "transports/sqlite/store/packed_records.hpp"
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kPurgeRows = 1000;
constexpr std::size_t kLeaseRows = 1000;

std::uint32_t line_number(const rows& r, int column) {
  return static_cast<std::uint32_t>(std::min<std::int64_t>(r.count(column), UINT32_MAX));
}

std::string data_of(std::string_view reply, std::string_view stored) {
  return reply == kRecordAddress ? unpack_record(stored) : std::string(stored);
}

}  // namespace

record_page store::read_records(const std::string& part, const std::string& cursor) {
  std::int64_t before = INT64_MAX;
  std::from_chars(cursor.data(), cursor.data() + cursor.size(), before);
  statement newest(db_,
                   "SELECT n, length(data), CAST(data AS TEXT) LIKE ?2, id, data FROM result "
                   "WHERE reply = 'leveret.records' AND n < ?1 ORDER BY n DESC");
  const std::string pattern = '%' + part + '%';
  rows r = newest.query(before, pattern);
  record_page page;
  std::size_t bytes = 0;
  for (std::size_t read = 1; !page.next && r.next(); ++read) {
    if (r.integer(2) != 0) {
      const std::string_view message = r.text(3).substr(record_id({}).size());
      page.entries.push_back({std::string(message), std::to_string(r.integer(0) + 1), unpack_record(r.blob(4))});
    }
    bytes += r.integer(2) != 0 ? page.entries.back().data.size() : static_cast<std::size_t>(r.count(1));
    if (read == kRecordPageRows || bytes >= kRecordPageBytes) page.next = std::to_string(r.integer(0));
  }
  return page;
}

record_page store::find_without_record(const std::string& cursor) {
  std::int64_t before = INT64_MAX;
  std::from_chars(cursor.data(), cursor.data() + cursor.size(), before);
  statement newest(db_, R"(
      SELECT n, id, CASE WHEN reply = 'leveret.records' THEN 0
        WHEN EXISTS (SELECT 1 FROM result x
                     WHERE x.id = ?2 || r.id AND x.first_line <= r.last_line AND x.last_line >= r.first_line) THEN 0
        ELSE instr(data, CAST('"result' AS BLOB)) END
      FROM result r WHERE n < ?1 ORDER BY n DESC)");
  const std::string prefix = record_id({});
  rows r = newest.query(before, prefix);
  record_page page;
  for (std::size_t read = 1; !page.next && r.next(); ++read) {
    if (r.integer(2) != 0) page.entries.push_back({std::string(r.text(1)), {}, {}});
    if (read == kRecordPageRows) page.next = std::to_string(r.integer(0));
  }
  return page;
}

void store::erase(const erasure& what) {
  load_state();
  statement of_id(db_, "SELECT n, reply, data FROM result WHERE id = ?1");
  // After an UPDATE, SQLite would not merge the pages that have become empty.
  statement remove(db_, "DELETE FROM result WHERE n = ?1 RETURNING reply, first_line, last_line, expires");
  std::map<std::string_view, std::map<std::string_view, std::string_view>> by_id;
  for (const erasure::chunk& chunk : what.chunks) by_id[chunk.id][chunk.data] = chunk.instead;
  for (const auto& [id, changes] : by_id) {
    std::map<std::int64_t, std::string_view> changed;
    for (rows r = of_id.query(id); r.next();) {
      const auto change = changes.find(data_of(r.text(1), r.blob(2)));
      if (change == changes.end()) continue;
      changed[r.integer(0)] = change->second;
      result_bytes_ += static_cast<std::int64_t>(change->second.size()) - static_cast<std::int64_t>(r.blob(2).size());
      state_changed_ = true;
    }
    for (const auto& [n, data] : changed) {
      if (rows r = remove.query(n); r.next()) {
        add_result_.run(n, r.text(0), id, r.integer(1), r.integer(2), r.integer(3), blob_view{data});
      }
    }
  }
  statement drop_progress(db_, "DELETE FROM report WHERE kind = 'progress' AND id = ?1");
  for (const std::string& job : what.progress) drop_progress.run(job);
  gates_.erase(what.gates);
}

void store::add_result(const result_chunk& r, unix_ms now) {
  const std::int64_t n = next_seq();
  const unix_ms expires =
      now + std::chrono::milliseconds(is_record(r) ? options_.record_ttl : options_.result_ttl).count();
  const std::optional<std::string> packed = is_record(r) ? pack_record(r.data) : std::nullopt;
  const std::string& data = packed ? *packed : r.data;
  add_result_.run(n, r.reply, r.id, static_cast<std::int64_t>(r.first_line), static_cast<std::int64_t>(r.last_line),
                  expires, blob_view{data});
  result_bytes_ += static_cast<std::int64_t>(data.size());
  state_changed_ = true;
  if (!r.reply.empty() && !is_record(r)) rings_ |= reply_interest(r.reply);
  if (is_group_reply(r.reply)) gates_.note_ends(r, now);
}

void store::add_dead(const dead_job& job) {
  const queue_key queue = declare(job.queue);
  add_dead_.run(next_seq(), queue, job.id, job.record);
  ++tallies_[queue].dead;
}

std::vector<result_chunk> store::results_for(const std::string& reply, std::int64_t& cursor, std::size_t limit,
                                             std::size_t bytes) {
  std::vector<result_chunk> out;
  rows r = results_for_.query(reply, cursor, static_cast<std::int64_t>(limit));
  std::size_t taken = 0;
  while (taken < bytes && r.next()) {
    result_chunk c;
    c.reply = reply;
    c.id = r.text(1);
    c.first_line = line_number(r, 2);
    c.last_line = line_number(r, 3);
    c.data = r.blob(4);
    taken += c.data.size();
    cursor = r.integer(0);
    out.push_back(std::move(c));
  }
  return out;
}

std::vector<result_chunk> store::results_of(const std::string& message_id) {
  std::vector<result_chunk> out;
  rows r = results_of_.query(message_id);
  while (r.next()) {
    result_chunk c;
    c.reply = r.text(0);
    c.id = r.text(1);
    c.first_line = line_number(r, 2);
    c.last_line = line_number(r, 3);
    c.data = data_of(c.reply, r.blob(4));
    out.push_back(std::move(c));
  }
  return out;
}

// Dead jobs behind `after`. If it is negative: in front of that number, newest first.
browse_page store::dead_page(queue_key queue, const std::string& name, std::int64_t after, std::size_t limit) {
  browse_page page;
  const bool newest = after < 0;
  statement back;
  if (newest) {
    back = statement(db_, "SELECT n, id, record FROM dead WHERE queue = ?1 AND n < ?2 ORDER BY n DESC LIMIT ?3");
    after = after == INT64_MIN ? INT64_MAX : -after;
  }
  rows r = (newest ? back : dead_).query(queue, after, static_cast<std::int64_t>(limit) + 1);
  for (std::size_t bytes = 0; r.next(); bytes += page.entries.back().record.size()) {
    if (page.entries.size() == limit || bytes >= kDeadPageBytes) {
      page.more = true;
      break;
    }
    browse_entry e;
    e.cursor = std::to_string(newest ? -r.integer(0) : r.integer(0));
    e.id = r.text(1);
    e.queue = name;
    e.record = r.text(2);
    page.entries.push_back(std::move(e));
  }
  return page;
}

owner_key store::add_owner(const seat_identity& seat) {
  const owner_key owner = next_seq();
  add_owner_.run(owner, static_cast<std::int64_t>(::getpid()), boot_, seat.bell, seat.slot, seat.nonce,
                 static_cast<std::int64_t>(options_.lease.count()), options_.client_name);
  return owner;
}

void store::move_owner(owner_key owner, const seat_identity& seat) {
  move_owner_.run(owner, seat.bell, seat.slot, seat.nonce);
}

bool store::has_owner(owner_key owner) {
  rows r = has_owner_.query(owner);
  return r.next();
}

std::vector<owner_row> store::owners() {
  std::vector<owner_row> out;
  rows r = owners_.query();
  while (r.next()) {
    owner_row o;
    o.owner = r.integer(0);
    o.boot = r.text(1);
    o.seat = {r.integer(2), r.integer(3), r.integer(4)};
    o.lease = std::chrono::milliseconds(r.count(5));
    out.push_back(std::move(o));
  }
  return out;
}

std::size_t store::remove_owner(owner_key owner, bool charge) {
  std::size_t given = 0;
  while (true) {
    std::vector<lease> found;
    {
      rows r = leases_of_.query(owner, static_cast<std::int64_t>(kLeaseRows));
      while (r.next()) {
        lease l;
        l.msg = r.integer(0);
        l.queue = r.integer(1);
        l.seq = r.integer(2);
        l.jobs = r.count(3);
        l.bytes = r.count(4);
        l.returns = std::min<std::int64_t>(r.count(5), kMaxReturns);
        found.push_back(l);
      }
    }
    for (const lease& l : found) {
      drop_lease_of_.run(owner, l.msg);
      return_row(l, charge);
    }
    given += found.size();
    if (found.size() < kLeaseRows) break;
  }
  drop_consumers_of_.run(owner);
  drop_owner_.run(owner);
  return given;
}

void store::set_consumers(owner_key owner, queue_key queue, std::int64_t count) {
  if (count > 0) {
    set_consumer_.run(owner, queue, count);
  } else {
    drop_consumer_.run(owner, queue);
  }
}

std::map<queue_key, std::uint64_t> store::live_consumers(const seat& here, queue_key first, queue_key last) {
  std::map<queue_key, std::uint64_t> consumers;
  std::map<std::array<std::int64_t, 3>, bool> lives;  // by seat, because each answer takes a system call
  rows r = consumers_.query(first, last);
  while (r.next()) {
    if (r.text(2) != boot_) continue;
    const auto [known, fresh] = lives.try_emplace({r.integer(3), r.integer(4), r.integer(5)}, false);
    std::uint32_t beats = 0;
    if (fresh) known->second = here.judge({r.integer(3), r.integer(4), r.integer(5)}, beats) != life::dead;
    if (known->second) consumers[r.integer(0)] += static_cast<std::uint64_t>(r.count(1));
  }
  return consumers;
}

std::vector<queue_stats> store::stats(const std::string& name, const seat& here, unix_ms now) {
  const std::optional<queue_key> one = name.empty() ? std::nullopt : find_queue(name);
  if (!name.empty() && !one) return {};
  const std::map<queue_key, std::uint64_t> consumers = one ? live_consumers(here, *one, *one) : live_consumers(here);
  std::map<queue_key, std::int64_t> parked = gates_.count_parked(one.value_or(0), one.value_or(INT64_MAX), now);
  const auto sum_by_queue = [&](statement& sums) {
    std::map<queue_key, std::int64_t> all;
    for (rows r = sums.query(one.value_or(0), one.value_or(INT64_MAX)); r.next();) all[r.integer(0)] = r.integer(1);
    return all;
  };
  std::map<queue_key, std::int64_t> held = sum_by_queue(held_jobs_);
  std::map<queue_key, std::int64_t> more_delayed = sum_by_queue(more_delayed_jobs_);
  std::map<queue_key, std::uint64_t> due;
  for (rows r = due_jobs_.query(now); r.next();) due[r.integer(0)] += static_cast<std::uint64_t>(r.count(1));
  std::vector<queue_stats> out;
  const auto read = [&](rows r) {
    while (r.next()) {
      queue_stats s;
      s.queue = r.text(1);
      s.ready = static_cast<std::uint64_t>(r.count(2));
      s.ready_jobs = static_cast<std::uint64_t>(r.count(3));
      // An older program may have purged parked messages, and left their rows.
      s.parked = static_cast<std::uint64_t>(std::clamp<std::int64_t>(parked[r.integer(0)], 0, r.count(4)));
      s.delayed = static_cast<std::uint64_t>(r.count(4)) - *s.parked;
      s.running = static_cast<std::uint64_t>(r.count(5));
      s.delayed_jobs = *s.delayed + static_cast<std::uint64_t>(more_delayed[r.integer(0)]);
      s.held_jobs = static_cast<std::uint64_t>(held[r.integer(0)]);
      *s.ready_jobs += due[r.integer(0)];
      *s.delayed_jobs -= std::min(*s.delayed_jobs, due[r.integer(0)]);
      s.dead = static_cast<std::uint64_t>(r.count(6));
      const auto found = consumers.find(r.integer(0));
      s.consumers = found == consumers.end() ? 0 : found->second;
      out.push_back(std::move(s));
    }
  };
  if (name.empty()) {
    read(all_queues_.query());
  } else {
    read(one_queue_.query(name));
  }
  return out;
}

bool store::purge_step(purge_state& p, unix_ms now) {
  if (p.ready_up_to < 0) p.ready_up_to = p.delayed_up_to = last_seq();
  if (p.dead) {
    std::vector<std::int64_t> found;
    {
      rows r = oldest_dead_.query(p.queue, static_cast<std::int64_t>(kPurgeRows));
      while (r.next() && r.integer(0) <= p.ready_up_to) found.push_back(r.integer(0));
    }
    for (const std::int64_t n : found) drop_dead_.run(n);
    tallies_[p.queue].dead -= static_cast<std::int64_t>(found.size());
    p.removed += found.size();
    return found.size() == kPurgeRows;
  }
  // Parked messages first, because the permits of the others would let them out.
  if (!p.parked_done && gates_.purge_step(p, now)) return true;
  p.parked_done = true;
  std::vector<permits> freed;
  const bool more = purge_waiting(p, freed);
  gates_.return_permits(freed, now);
  return more;
}

bool store::purge_waiting(purge_state& p, std::vector<permits>& freed) {
  tally& t = tallies_[p.queue];
  if (!p.ready_done) {
    std::vector<message_key> found;
    std::int64_t last = 0;
    {
      rows r = ready_up_to_.query(p.queue, p.ready_up_to, static_cast<std::int64_t>(kPurgeRows));
      while (r.next()) {
        last = r.integer(0);
        found.push_back(r.integer(1));
        t.ready_jobs -= r.count(2);
      }
    }
    for (const message_key msg : found) drop_unrun(msg, freed);
    if (!found.empty()) drop_ready_.run(p.queue, last);
    t.ready -= static_cast<std::int64_t>(found.size());
    p.removed += found.size();
    p.ready_done = found.size() < kPurgeRows;
    if (!p.ready_done) return true;
  }
  // Delayed messages of all queues are in order of time, so they are searched in steps.
  std::vector<std::pair<std::int64_t, message_key>> found;
  std::size_t looked = 0;
  {
    rows r = delayed_after_.query(p.delayed_due, p.delayed_msg, static_cast<std::int64_t>(kPurgeRows));
    while (r.next()) {
      ++looked;
      p.delayed_due = r.integer(0);
      p.delayed_msg = r.integer(1);
      if (r.integer(2) == p.queue && p.delayed_msg <= p.delayed_up_to) found.emplace_back(p.delayed_due, p.delayed_msg);
    }
  }
  for (const auto& [due, msg] : found) {
    drop_delayed(due, msg, p.queue);
    drop_unrun(msg, freed);
  }
  p.removed += found.size();
  return looked == kPurgeRows;
}

}  // namespace leveret::core::sqlite
