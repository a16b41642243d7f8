#include "transports/sqlite/writer/calls.hpp"

#include <algorithm>
#include <charconv>
#include <deque>
#include <utility>

#include "codec/result_lines.hpp"
#include "message/queue_names.hpp"
#include "transports/join_notices.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::size_t kBrowseBytes = 4u << 20;  // the bodies of one page

/// Reads "first" or "first/second". Returns nullopt for an invalid cursor.
std::optional<browse_place> read_cursor(const std::string& cursor, bool two) {
  browse_place at;
  if (cursor.empty()) return at;
  const char* const end = cursor.data() + cursor.size();
  auto parsed = std::from_chars(cursor.data(), end, at.first);
  if (parsed.ec != std::errc()) return std::nullopt;
  if (two) {
    if (parsed.ptr == end || *parsed.ptr != '/') return std::nullopt;
    parsed = std::from_chars(parsed.ptr + 1, end, at.second);
    if (parsed.ec != std::errc()) return std::nullopt;
  }
  if (parsed.ptr != end) return std::nullopt;
  return at;
}

/// The place behind which a page of dead jobs begins: `17`. With the newest first, it is `-` for the first page, and
/// then `-17`. Returns nullopt for an invalid cursor.
std::optional<std::int64_t> read_dead_cursor(const std::string& cursor) {
  if (cursor.empty()) return 0;
  if (cursor == "-") return INT64_MIN;
  const auto place = read_cursor(cursor, false);
  return place ? std::optional(place->first) : std::nullopt;
}

failure wrong_cursor(const std::string& doing, const std::string& queue, const std::string& cursor) {
  return {errc::invalid_argument, "cannot " + doing + " \"" + queue + "\": \"" + cursor +
                                      "\" is not a cursor; pass one that an earlier page gave"};
}

bool has_value(const result_chunk& chunk) {
  bool found = false;
  if (is_record(chunk)) return found;
  core::read_results(chunk.data, [&found](std::uint32_t, const job_result& job) {
    found = found || (!job.result.empty() && job.result != "null");
  });
  return found;
}

/// Takes up to `count` items from the front.
template <class T>
std::vector<T> take(std::deque<T>& from, std::size_t count) {
  const auto end = from.begin() + static_cast<std::ptrdiff_t>(count);
  std::vector<T> taken(std::make_move_iterator(from.begin()), std::make_move_iterator(end));
  from.erase(from.begin(), end);
  return taken;
}

/// Removing jobs must free their space. So only what a parent waits for stays, and results that are much smaller than
/// their message.
void drop_traces(waiting_change& change) {
  const bool is_small = change.seen.data.size() < 5 * kRowBytes;
  const auto goes = [is_small](const result_chunk& r) {
    return is_record(r) || (is_small && !is_group_reply(r.reply));
  };
  change.results.erase(std::remove_if(change.results.begin(), change.results.end(), goes), change.results.end());
}

}  // namespace

or_failure<std::vector<queue_stats>> read_stats(store& db, const std::string& queue, const seat& here, unix_ms now) {
  std::vector<queue_stats> found = db.stats(queue, here, now);
  if (found.empty() && !queue.empty()) return not_there("look at", queue, db.path());
  return found;
}

or_failure<browse_page> read_dead(store& db, const std::string& queue, const std::string& cursor, std::size_t limit,
                                  const std::optional<std::set<std::string>>& ids) {
  const std::string name(without_dead(queue));
  const auto key = db.find_queue(name);
  if (!key) return not_there("list the dead jobs of", name, db.path());
  const auto after = read_dead_cursor(cursor);
  if (!after) return wrong_cursor("list the dead jobs of", name, cursor);
  return ids ? db.dead_with_ids(*key, name, *ids) : db.dead_page(*key, name, *after, limit);
}

or_failure<message_page> read_messages(store& db, const browse_query& query, const seat& here, unix_ms now) {
  const auto queue = db.find_queue(query.queue);
  const bool parked = query.state == message_state::parked;
  if (!queue && (!parked || !query.queue.empty())) return no_queue("list the jobs of", query.queue, db.path());
  const auto after = read_cursor(query.cursor, query.state == message_state::delayed);
  if (!after) return wrong_cursor("list the jobs of", query.queue, query.cursor);
  if (queue && !parked) return db.browse(query, *queue, *after, now, kBrowseBytes, here);
  return db.gates().browse(query, queue, after->first, now, kBrowseBytes);
}

std::vector<result_chunk> read_results(store& db, const std::vector<std::string>& message_ids) {
  std::vector<result_chunk> found;
  for (const std::string& id : message_ids) {
    for (result_chunk& c : db.results_of(id)) found.push_back(std::move(c));
  }
  return found;
}

change_op adding_results(std::vector<result_chunk> results, transport::done then) {
  settlement s;
  s.results = std::move(results);
  auto work = [s = std::move(s)](store& db, const seat&, unix_ms now) mutable -> or_failure<bool> {
    if (!fit_to_disk(db, s, 0)) return no_room(db.path());
    add_effects(db, s, 0, now);
    return true;
  };
  return {call_for<bool>([then = std::move(then)](bool, const maybe_failure& why) { then(why); }, std::move(work))};
}

bool fit_to_disk(store& db, settlement& s, std::uint64_t freed) {
  const auto needed = [&s] {
    return bytes_to_store(s) + kRowBytes * (s.results.size() + s.records.size() + s.dead.size());
  };
  const disk_room& room = db.room(needed());
  // An erasure finds values and steps by the arguments in their job's record.
  if (!room.has_room_for_records() && (!s.gates || s.gates->finished.empty()) &&
      std::none_of(s.results.begin(), s.results.end(), has_value)) {
    s.records.clear();
    s.results.erase(std::remove_if(s.results.begin(), s.results.end(), is_record), s.results.end());
  }
  return needed() <= freed + room.for_settlements();
}

void add_effects(store& db, const settlement& s, std::size_t first, unix_ms now) {
  for (const claimed_key& key : s.released) db.release_key(key);
  for (std::size_t i = first; i < s.publish.size(); ++i) db.publish(s.publish[i], db.declare(s.publish[i].queue), now);
  if (s.final || s.keeps_content || first > 0) {  // otherwise its jobs stay in their message
    for (const dead_job& d : s.dead) db.add_dead(d);
  }
  if (s.gates) db.gates().change(*s.gates, now);
  for (const result_chunk& r : s.results) db.add_result(r, now);
  for (const result_chunk& r : s.records) db.add_result(r, now);
  if (const std::size_t added = s.results.size() + s.records.size(); added > 0) {
    db.trim_results(now, std::max(kTrimAtOnce, 2 * added));
  }
}

void add_notices(store& db, std::vector<message> notices, unix_ms now) {
  for (const message& m : join_notices(std::move(notices))) db.publish(m, db.declare(m.queue), now);
}

or_failure<std::vector<std::string>> take_over(store& db, const handed_jobs& jobs, const std::string& path,
                                               unix_ms now) {
  std::vector<std::string> others;
  for (const exchanged_value& note : jobs.notes) {
    const std::string found = db.exchange({note.key, {}, {}, {}}, now);
    others.push_back(found == note.expected ? std::string() : found);
  }
  if (std::any_of(others.begin(), others.end(), [](const std::string& each) { return !each.empty(); })) return others;
  // These jobs are new to the file, so like a send they must leave the space that its own jobs need to end.
  std::size_t bytes = 0;
  for (const settlement& s : jobs.settlements) bytes += bytes_to_store(s);
  if (2 * bytes > db.room(bytes).for_sends()) return no_room(path);
  for (const exchanged_value& note : jobs.notes) db.add_claim(note.key, note.value, now + note.ttl.count(), now);
  std::vector<message> notices;
  for (const settlement& s : jobs.settlements) {
    add_effects(db, s, 0, now);
    notices.insert(notices.end(), s.notices.begin(), s.notices.end());
  }
  add_notices(db, std::move(notices), now);
  return std::vector<std::string>();
}

std::vector<cancel_outcome> cancel_jobs(store& db, const std::vector<cancellation>& jobs, unix_ms now) {
  std::vector<cancel_outcome> outcomes;
  outcomes.reserve(jobs.size());
  for (const cancellation& job : jobs) outcomes.push_back(db.cancel(job, now));
  return outcomes;
}

removal_op ending(std::vector<waiting_change> changes, transport::reply<std::vector<bool>> then) {
  const auto made = std::make_shared<std::vector<bool>>();
  const bool are_several = changes.size() > 1;
  std::deque<waiting_change> left(std::make_move_iterator(changes.begin()), std::make_move_iterator(changes.end()));
  auto step = [made, are_several, left = std::move(left)](store& db, unix_ms now) mutable -> removal_op::progress {
    const disk_room room = db.room(kRowBytes * left.size());
    std::vector<waiting_change> part = take(left, room.jobs_in_a_step(left.size()));
    if (are_several ? room.is_nearly_full() : room.for_settlements() == 0) {
      for (waiting_change& change : part) drop_traces(change);
    }
    for (const bool one : db.end_waiting(part, now)) made->push_back(one);
    return {left.empty()};
  };
  return {std::move(step), [made, then = std::move(then)](std::uint64_t, const maybe_failure& why) {
            then(why ? std::vector<bool>() : std::move(*made), why);
          }};
}

removal_op erasing(erasure what, transport::done then) {
  // Records come last, so that a search finds the jobs again after a failure.
  std::deque<erasure::chunk> left;
  for (erasure::chunk& chunk : std::exchange(what.chunks, {})) {
    chunk.id.rfind(record_id({}), 0) == 0 ? left.push_back(std::move(chunk)) : left.push_front(std::move(chunk));
  }
  auto step = [what = std::move(what), left = std::move(left)](store& db, unix_ms) mutable -> removal_op::progress {
    what.chunks = take(left, db.room(0).jobs_in_a_step(left.size()));
    db.erase(std::exchange(what, {}));
    return {left.empty()};
  };
  return {std::move(step), [then = std::move(then)](std::uint64_t, const maybe_failure& why) { then(why); }};
}

removal_op purging(const std::string& queue, transport::reply<std::uint64_t> then) {
  auto step = [queue, state = purge_state()](store& db, unix_ms now) mutable -> removal_op::progress {
    const auto key = db.find_queue(std::string(without_dead(queue)));
    if (!key) return {true, 0, no_queue("purge", queue, db.path())};
    state.queue = *key;
    state.dead = is_dead_queue(queue);
    const bool more = db.purge_step(state, now);
    return {!more, state.removed};
  };
  return {std::move(step), std::move(then)};
}

removal_op revising(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                    transport::reply<std::uint64_t> then) {
  auto step = [queue, ids = std::move(ids), decide = std::move(decide), state = revise_state()](
                  store& db, unix_ms now) mutable -> removal_op::progress {
    const auto key = db.find_queue(queue);
    if (!key) return {true, 0, no_queue("change the dead jobs of", queue, db.path())};
    state.queue = *key;
    const bool more = db.revise_step(state, queue, ids, decide, now);
    return {!more, state.left};
  };
  return {std::move(step), std::move(then)};
}

}  // namespace leveret::core::sqlite
