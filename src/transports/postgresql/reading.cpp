#include "transports/postgresql/reading.hpp"

#include <algorithm>
#include <charconv>
#include <iterator>
#include <optional>
#include <set>
#include <string_view>
#include <utility>

#include "gates/stored_form.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/place_at_gate.hpp"
#include "transports/postgresql/client/message_rows.hpp"

namespace leveret::core::postgresql {
namespace {

constexpr std::uint64_t kCountedExactly = 10'000;
/// A whole count is used for this many times as long as it took.
constexpr int kCountLasts = 50;
constexpr std::int64_t kPageBytes = 4 << 20;

std::vector<queue_stats> read_stats(session& db, const std::string& queue, std::int64_t most) {
  const std::optional<rows> with_jobs = db.call_newer("v1_job_stats", {word{queue}, most});
  std::vector<queue_stats> all;
  for (const row& from : with_jobs ? *with_jobs : db.call("v1_stats", {word{queue}, most})) {
    all.push_back({from.text(0), from.count(1), from.count(2), from.count(3), from.count(4), from.count(5),
                   from.count(6), from.count(7)});
    if (!with_jobs) continue;
    all.back().delayed_jobs = from.count(8);
    all.back().held_jobs = from.count(9);
  }
  return all;
}

bool is_capped(std::optional<std::uint64_t> count) { return count > kCountedExactly; }

bool is_large(const queue_stats& s) {
  return is_capped(s.ready) || is_capped(s.delayed) || is_capped(s.parked) || is_capped(s.dead);
}

/// Removes a number from the start of a cursor.
std::int64_t take_number(std::string_view& rest, const std::string& cursor, const std::string& doing) {
  const std::string_view digits = rest.substr(0, rest.find('/'));
  rest.remove_prefix(std::min(digits.size() + 1, rest.size()));
  std::int64_t number = 0;
  const auto parsed = std::from_chars(digits.data(), digits.data() + digits.size(), number);
  if (parsed.ec == std::errc() && parsed.ptr == digits.data() + digits.size()) return number;
  throw error{errc::invalid_argument,
              "cannot " + doing + ": \"" + cursor + "\" is not a cursor; pass one that an earlier page gave"};
}

/// One more than a page, to see whether there is more.
std::int64_t rows_for(std::size_t limit) {
  return static_cast<std::int64_t>(std::min<std::size_t>(limit, INT32_MAX)) + 1;
}

word name_of(message_state state) {
  return {state == message_state::ready ? "ready" : state == message_state::delayed ? "delayed" : "running"};
}

/// Adds the bodies of the entries, whose messages are `msgs`. Drops those that have ended in the meantime.
void add_bodies(session& db, const std::vector<std::int64_t>& msgs, message_page& page) {
  if (msgs.empty()) return;
  std::map<std::int64_t, message> bodies;
  for (const row& each : db.call("v1_bodies", {array(msgs)})) bodies.emplace(each.number(0), read_message(each));
  for (std::size_t i = 0; i < msgs.size(); ++i) page.entries[i].msg = std::move(bodies[msgs[i]]);
  const auto has_ended = [](const browsed_message& each) { return each.msg.id.empty(); };
  page.entries.erase(std::remove_if(page.entries.begin(), page.entries.end(), has_ended), page.entries.end());
}

message_page find_in_queue(session& db, const browse_query& query) {
  std::string_view root;
  std::uint32_t line = 0;
  const std::string in_line = split_job_id(query.id, root, line) ? '"' + query.id + '"' : std::string();
  const rows answer = db.call("v1_find", {word{query.queue}, name_of(query.state), query.id, in_line, query.counts});
  const row& found = answer.first();
  message_page page;
  page.more = found.flag(1);
  if (found.is_null(0)) return page;
  browsed_message& entry = page.entries.emplace_back();
  if (!found.is_null(2)) entry.jobs_before = found.count(2);
  entry.more_before = found.flag(3);
  entry.holder = found.number(4);
  entry.holder_name = found.text(5);
  entry.holder_gone = found.flag(6);
  add_bodies(db, {found.number(0)}, page);
  return page;
}

/// Returns nullopt if all messages of the page have ended while it was read, so that it has no cursor.
std::optional<message_page> list_messages(session& db, const browse_query& query, const std::string& doing) {
  std::string_view rest = query.cursor;
  const bool is_delayed = query.state == message_state::delayed;
  const std::int64_t place = query.cursor.empty() ? INT64_MIN : take_number(rest, query.cursor, doing);
  const std::int64_t msg = query.cursor.empty() || !is_delayed ? 0 : take_number(rest, query.cursor, doing);
  message_page page;
  std::vector<std::int64_t> msgs;
  std::int64_t bytes = 0;
  for (const row& each :
       db.call("v1_browse", {word{query.queue}, name_of(query.state), place, msg, rows_for(query.limit)})) {
    page.more = msgs.size() == query.limit || bytes >= kPageBytes;
    if (page.more) break;
    msgs.push_back(each.number(1));
    bytes += each.number(2);
    page.entries.emplace_back().cursor =
        std::to_string(each.number(0)) + (is_delayed ? "/" + std::to_string(each.number(1)) : "");
  }
  add_bodies(db, msgs, page);
  if (page.more && page.entries.empty() && !msgs.empty()) return std::nullopt;
  return page;
}

/// Corrects the count of v1_parked, which knows neither priorities nor costs.
void count_place(session& db, std::int64_t msg, browsed_message& parked) {
  if (!parked.jobs_before || parked.until.permit() == nullptr) return;
  const std::optional<rows> kinds =
      db.call_newer("v1_place_at_gate", {parked.until.gate, msg, place_at_gate::kCounted});
  if (!kinds || kinds->size() == 0) return;
  place_at_gate place(parked);
  for (const row& each : *kinds)
    place.add(read_permit_wait({each.count(0), {}, each.text(1)}), each.number(2), each.count(3), each.count(4));
  place.finish(read_permit_order(kinds->first().number(5)));
}

/// As `list_messages`.
std::optional<message_page> list_parked(session& db, const browse_query& query, const std::string& doing) {
  std::string_view rest = query.cursor;
  const std::int64_t after = query.cursor.empty() ? 0 : take_number(rest, query.cursor, doing);
  message_page page;
  std::vector<std::int64_t> msgs;
  std::int64_t bytes = 0;
  for (const row& each :
       db.call("v1_parked", {word{query.queue}, query.id, after, rows_for(query.limit), query.counts})) {
    page.more = msgs.size() == query.limit || bytes >= kPageBytes;
    if (page.more) break;
    msgs.push_back(each.number(0));
    bytes += each.number(1);
    browsed_message& entry = page.entries.emplace_back();
    entry.cursor = std::to_string(each.number(0));
    entry.until = read_wait(each.text(2), {each.count(3), each.text(4), each.text(5)}, has_permits(each.text(2)));
    if (!each.is_null(6)) entry.jobs_before = each.count(6);
    entry.more_before = each.flag(7);
    count_place(db, each.number(0), entry);
  }
  add_bodies(db, msgs, page);
  if (page.more && page.entries.empty() && !msgs.empty()) return std::nullopt;
  return page;
}

/// As `find_message`, with the functions of a schema that is not upgraded. It asks each queue, without a snapshot.
found_messages find_queue_by_queue(session& db, const message_search& search) {
  found_messages found;
  std::set<std::pair<std::string, std::string>> seen;
  const auto add = [&](message_page page, message_state state) {
    found.more = found.more || page.more;
    for (browsed_message& each : page.entries) {
      each.state = state;
      if (seen.emplace(each.msg.queue, each.msg.id).second) found.messages.push_back(std::move(each));
    }
  };
  for (const std::string& job : search.jobs) {
    const browse_query parked{{}, message_state::parked, job, {}, 100, search.counts};
    add(list_parked(db, parked, {}).value_or(message_page{}), message_state::parked);
  }
  std::vector<std::string> ids = search.message_ids;
  if (search.seek) ids.insert(ids.end(), search.jobs.begin(), search.jobs.end());
  for (const row& each : db.call("v1_glance", {word{}})) {
    const std::string queue = each.text(0);
    for (const std::string& id : ids) {
      // In the order in which a message moves, also when its worker returns it.
      for (const message_state state :
           {message_state::delayed, message_state::ready, message_state::running, message_state::ready}) {
        add(find_in_queue(db, {queue, state, id, {}, 1, search.counts}), state);
      }
    }
    browse_page dead = read_dead_page(db.call("v1_dead_by_id", {word{queue}, array(search.jobs)}), queue, SIZE_MAX);
    std::move(dead.entries.begin(), dead.entries.end(), std::back_inserter(found.dead));
  }
  std::sort(found.dead.begin(), found.dead.end(),
            [](const browse_entry& a, const browse_entry& b) { return std::stoll(a.cursor) < std::stoll(b.cursor); });
  return found;
}

browsed_message read_found(const row& from) {
  const std::string_view kind = from.view(9);
  browsed_message one;
  one.msg = read_message(from);
  one.state = kind == "running"   ? message_state::running
              : kind == "parked"  ? message_state::parked
              : kind == "delayed" ? message_state::delayed
                                  : message_state::ready;
  (one.state == message_state::running ? one.holder_gone : one.more_before) = from.flag(10);
  if (!from.is_null(11)) one.jobs_before = from.count(11);
  if (one.state == message_state::running) {
    one.taken_after = from.number(13);
  } else {
    one.until = read_wait(from.text(12), {from.count(13), from.text(14), from.text(15)}, has_permits(from.text(12)));
  }
  one.holder = from.number(16);
  one.holder_name = from.text(17);
  return one;
}

}  // namespace

void need_queue(session& db, const std::string& queue, const std::string& doing, const address& at) {
  if (!db.has_queue(queue)) throw not_found(no_queue(doing, at).text);
}

void queue_counter::stats(requests& server, const std::string& queue, transport::reply<std::vector<queue_stats>> then) {
  const std::string doing = "look at \"" + queue + "\"";
  server.ask<std::vector<queue_stats>>(doing, std::move(then), [this, &server, queue, doing](session& db) {
    if (!queue.empty()) need_queue(db, queue, doing, server.at());
    const time_point began = server.events().now();
    const auto is_valid = [&](const auto& each) {
      return (queue.empty() || each.first == queue) && began < each.second.valid_until;
    };
    const bool counts_all = std::none_of(large_.begin(), large_.end(), is_valid);
    std::vector<queue_stats> all = read_stats(db, queue, counts_all ? INT64_MAX : rows_for(kCountedExactly));
    const time_point valid_until = began + (kCountLasts + 1) * (server.events().now() - began);
    for (queue_stats& each : all) {
      if (!is_large(each)) {
        large_.erase(each.queue);
      } else if (counts_all) {
        large_[each.queue] = {each, valid_until};
      } else {
        complete(each, db, server.events());
      }
    }
    return all;
  });
}

void queue_counter::complete(queue_stats& capped, session& db, loop& clock) {
  counted& last = large_[capped.queue];
  const time_point now = clock.now();
  if (now >= last.valid_until) {
    for (queue_stats& each : read_stats(db, capped.queue, INT64_MAX)) capped = std::move(each);
    last = {capped, clock.now() + kCountLasts * (clock.now() - now)};
    return;
  }
  capped.approximate = true;
  if (is_capped(capped.ready)) {
    capped.ready = std::max(capped.ready, last.all.ready);
    capped.ready_jobs = std::max(capped.ready_jobs, last.all.ready_jobs);
  }
  if (is_capped(capped.delayed)) {
    capped.delayed = std::max(capped.delayed, last.all.delayed);
    if (capped.delayed_jobs == 0u)
      capped.ready_jobs = std::max(capped.ready_jobs, last.all.ready_jobs);  // all were due
    capped.delayed_jobs = std::max(capped.delayed_jobs, last.all.delayed_jobs);
  }
  if (is_capped(capped.parked)) capped.parked = std::max(capped.parked, last.all.parked);
  if (is_capped(capped.dead)) capped.dead = std::max(capped.dead, last.all.dead);
}

void glance(requests& server, const std::string& queue, transport::reply<std::vector<queue_stats>> then) {
  const std::string doing = "look at \"" + queue + "\"";
  const auto first = [&server, queue, doing](session& db) {
    if (!queue.empty()) need_queue(db, queue, doing, server.at());
    return statement{"v1_glance", {word{queue}}};
  };
  server.share<std::vector<queue_stats>>(doing, std::move(then), first, [](session&, const rows* found) {
    std::vector<queue_stats> all;
    for (const row& each : *found) {
      all.push_back({each.text(0), each.count(1), {}, {}, {}, {}, {}, each.count(2)});
    }
    return all;
  });
}

void browse(requests& server, const browse_query& query, transport::reply<message_page> then) {
  const std::string doing = "list the jobs of \"" + query.queue + "\"";
  server.ask<message_page>(doing, std::move(then), [&server, query, doing](session& db) {
    const bool is_parked = query.state == message_state::parked;
    if (!is_parked || !query.queue.empty()) need_queue(db, query.queue, doing, server.at());
    if (is_parked) return list_parked(db, query, doing);
    return query.id.empty() ? list_messages(db, query, doing) : find_in_queue(db, query);
  });
}

void find_message(requests& server, const message_search& search, transport::reply<found_messages> then) {
  const auto first = [search](session&) {
    return statement{"v1_find_message",
                     {array(search.jobs), array(search.message_ids), search.seek, search.counts},
                     statement::effect::reads,
                     true};
  };
  server.share<found_messages>("find jobs", std::move(then), first, [search](session& db, const rows* answer) {
    if (answer == nullptr) return find_queue_by_queue(db, search);
    found_messages found;
    for (const row& each : *answer) {
      if (each.view(9) == "more") {
        found.more = true;
      } else if (each.view(9) == "dead") {
        found.dead.push_back({std::to_string(each.number(0)), each.text(2), each.text(1), each.text(8)});
      } else if (each.view(9) == "cancelled") {
        found.cancelled.push_back({each.text(2), each.flag(10), each.number(4), each.number(0)});
      } else {
        count_place(db, each.number(0), found.messages.emplace_back(read_found(each)));
      }
    }
    return found;
  });
}

void read_records(requests& server, const std::string& part, const std::string& cursor,
                  transport::reply<record_page> then) {
  server.ask<record_page>("read records", std::move(then), [part, cursor](session& db) {
    record_page page;
    for (const row& each : db.call(
             "v1_records", {word{part}, word{cursor}, std::int64_t{kRecordPageRows}, std::int64_t{kRecordPageBytes}})) {
      if (each.view(0).empty()) {
        page.next = each.text(4);
        continue;
      }
      const std::string id = each.text(0).substr(record_id({}).size());
      const std::size_t tab = id.rfind('\t');
      page.entries.push_back({id.substr(0, tab), id.substr(tab + 1), each.text(4)});
    }
    return page;
  });
}

void find_without_record(requests& server, const std::string& cursor, transport::reply<record_page> then) {
  server.ask<record_page>("find results without a record", std::move(then), [cursor](session& db) {
    const std::optional<rows> found = db.call_newer("v1_without_record", {word{cursor}, std::int64_t{kRecordPageRows}});
    if (!found) throw_error(errc::unsupported, "cannot find results without a record: run leveret setup");
    record_page page;
    for (const row& each : *found) {
      if (each.is_null(0)) {
        page.next = std::to_string(each.number(1));
      } else {
        page.entries.push_back({each.text(0), {}, {}});
      }
    }
    return page;
  });
}

browse_page read_dead_page(const rows& found, const std::string& queue, std::size_t limit) {
  browse_page page;
  for (const row& each : found) {
    page.more = page.entries.size() == limit;
    if (!page.more) page.entries.push_back({std::to_string(each.number(0)), each.text(1), queue, each.text(2)});
  }
  return page;
}

std::size_t dead_that_fit(session& db, const std::string& queue, std::int64_t after, std::size_t most,
                          const std::vector<std::string>& ids) {
  const std::optional<rows> found =
      db.call_newer("v1_dead_that_fit", {word{queue}, after, rows_for(most), array(ids), std::int64_t{kDeadPageBytes}});
  return !found || found->first().is_null(0) ? most : std::min<std::size_t>(most, found->first().count(0));
}

void browse_dead(requests& server, const std::string& queue, const std::string& cursor, std::size_t limit,
                 transport::reply<browse_page> then) {
  const std::string name(without_dead(queue));
  const std::string doing = "list the dead jobs of \"" + name + "\"";
  server.ask<browse_page>(doing, std::move(then), [&server, name, cursor, limit, doing](session& db) {
    need_queue(db, name, doing, server.at());
    std::string_view rest = cursor;
    const std::int64_t after = cursor.empty() ? 0 : cursor == "-" ? -INT64_MAX : take_number(rest, cursor, doing);
    const std::size_t most = dead_that_fit(db, name, after, limit, {});
    return read_dead_page(db.call("v1_dead", {word{name}, after, rows_for(most)}), name, most);
  });
}

void find_dead(requests& server, const std::string& queue, const std::vector<std::string>& ids,
               transport::reply<browse_page> then) {
  const std::string name(without_dead(queue));
  const std::string doing = "find dead jobs of \"" + name + "\"";
  server.ask<browse_page>(doing, std::move(then), [&server, name, ids, doing](session& db) {
    need_queue(db, name, doing, server.at());
    return read_dead_page(db.call("v1_dead_by_id", {word{name}, array(ids)}), name, SIZE_MAX);
  });
}

}  // namespace leveret::core::postgresql
