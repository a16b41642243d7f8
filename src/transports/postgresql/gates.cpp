#include "transports/postgresql/gates.hpp"

#include <algorithm>
#include <chrono>
#include <leveret/error.hpp>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/faults.hpp"
#include "gates/stored_form.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/postgresql/client/gate_rows.hpp"
#include "transports/postgresql/client/libpq.hpp"
#include "transports/postgresql/client/message_rows.hpp"
#include "transports/replayed.hpp"

namespace leveret::core::postgresql {
namespace {

/// An opening is one statement, however many children there are. So it gets this much more time for each.
constexpr std::chrono::milliseconds kTimeForAChild{1};

statement entries_statement(const entry_query& query) {
  return {"v1_entries",
          {query.gate, array(query.keys), query.from, as_bigint(query.limit), std::int64_t{kEntryPageBytes}}};
}

entry_page entries_of(const std::string& gate, const rows& found) {
  entry_page page;
  for (const row& each : found) {
    page.more = each.is_null(0);
    if (!page.more) page.entries.push_back({gate, each.text(0), each.text(1), each.flag(2), each.number(3)});
  }
  return page;
}

/// The value that has won against `lost`. It cannot change any more, but its gate may have expired.
std::string earlier_value(session& db, const gate_entry& lost) {
  const entry_query query{lost.gate, {lost.key}};
  const statement read = entries_statement(query);
  const entry_page page = entries_of(lost.gate, db.call(read.function, read.arguments));
  return page.entries.empty() ? lost.value : page.entries.front().value;
}

array staged_rows(const std::vector<staged_message>& staged, unix_ms now, const transport_limits& lim) {
  array all;
  for (const staged_message& each : staged) {
    publication one;
    one.add(each.msg, now, lim);
    const claim c = claim_of(each.msg).value_or(claim{});
    all.add_row(each.group, as_bigint(each.number), c.key, c.job, window_of(c, now), one.messages, one.results);
  }
  return all;
}

array opening_row(const std::optional<group_opening>& opening) {
  array one;
  if (!opening) return one;
  array step;
  array ends;
  add_entry(step, 0, opening->step);
  add_kept_gate(ends, opening->ends);
  one.add_row(opening->group, as_bigint(opening->messages), std::int64_t{opening->children}, step, ends, opening->since,
              opening->claim_prefix);
  return one;
}

statement changes_statement(requests& server, session& db, const gate_changes& changes) {
  declare_queues(changes, db);
  const bool sets_number = !changes.numbers.empty();
  if (const maybe_failure why = sets_number ? db.lacks_keys("set a limit") : std::nullopt) throw unsupported(why->text);
  if (const std::string why = cannot_count_costs(&changes, db, server.at()); !why.empty()) throw unsupported(why);
  const unix_ms now = server.events().wall();
  gate_rows others;
  others.add(changes, now);
  faults::hit(faults::point::before_commit);
  statement change{"v1_change_gates", {}, statement::effect::durable};
  change.arguments.emplace_back(others.all());  // a list in braces would copy them
  change.arguments.emplace_back(staged_rows(changes.staged, now, server.lim()));
  change.arguments.emplace_back(opening_row(changes.opening));
  if (changes.opening) change.longer = kTimeForAChild * changes.opening->children;
  return change;
}

gate_answer answer_to(const gate_changes& changes, session& db, const rows& found) {
  faults::hit(faults::point::after_commit);
  gate_answer answer;
  answer.earlier.resize(changes.entries.size());
  for (auto lost = found.begin() + 1; lost != found.end(); ++lost) {
    answer.earlier.at(lost->count(0)) = earlier_value(db, changes.entries.at(lost->count(0)));
  }
  if (!changes.opening) return answer;
  answer.opening = static_cast<opening_status>(found.first().number(0));
  answer.detail =
      answer.opening == opening_status::earlier ? earlier_value(db, changes.opening->step) : found.first().text(1);
  return answer;
}

/// Calls `function`, which has the parameters of v1_gates.
statement gates_statement(const char* function, const gate_query& q) {
  return {function,
          {array(q.names), array(q.jobs), q.prefix, q.after, as_bigint(q.limit), as_bigint(q.holders)},
          statement::effect::reads,
          true};
}

/// Reads the rows of v1_gates, or of a function that has further columns.
std::vector<gate_info> gates_of(const rows& found) {
  const int columns = pq().column_count(found.result());
  std::vector<gate_info> gates;
  for (const row& each : found) {
    if (gates.empty() || gates.back().gate != each.view(0)) {
      gates.push_back({each.text(0),
                       each.text(1),
                       each.text(2),
                       each.count(3),
                       each.count(4),
                       each.flag(5),
                       0,
                       each.count(7),
                       each.count(8),
                       {},
                       columns > 13 ? time_of(each.view(13)) : 0,
                       0,
                       columns > 15 ? each.count(15) : 0,
                       columns > 15 ? each.count(16) : 0,
                       columns > 15 ? time_of(each.view(17)) : 0});
      read_most(each.view(0), each.number(6), gates.back());
    }
    if (!each.is_null(9)) gates.back().holders.push_back({each.text(9), each.text(10), each.text(11), each.number(12)});
  }
  return gates;
}

std::vector<gate_info> with_blockers(session& db, std::vector<gate_info> gates) {
  std::map<std::string_view, gate_info*> lines;
  array names(array::of::bytes);
  for (gate_info& g : gates) {
    if (is_line(g.gate) && lines.emplace(g.gate, &g).second) names.add(g.gate);
  }
  if (lines.empty()) return gates;
  const rows found = db.call_newer("v1_blocked_by", {names}).value_or(rows());
  for (const row& each : found) lines.at(each.view(0))->blocked_by = each.text(1);
  return gates;
}

/// As `read_gates`, with the functions of a schema that is not upgraded. It asks for each key of a rate.
std::vector<gate_info> read_gate_by_gate(session& db, gate_query query) {
  const bool wants_longest = query.choice == gate_choice::longest_wait;
  const std::size_t holders = std::exchange(query.holders, query.holders > 0 || wants_longest ? SIZE_MAX : 0);
  if (wants_longest) query.limit = SIZE_MAX;
  const statement all = gates_statement("v1_gates_with_oldest", query);
  const std::optional<rows> newer = db.call_newer(all.function, all.arguments);
  std::vector<gate_info> gates = newer ? gates_of(*newer) : gates_of(db.call("v1_gates", all.arguments));
  std::vector<gate_info> limits;
  for (gate_info& g : gates) {
    for (const permit_holder& each : g.holders) {
      if (each.since <= db.now() || g.planned++ > 0) continue;
      for (const row& parked : db.call("v1_parked", {word{}, each.job, std::int64_t{0}, std::int64_t{1}, false})) {
        for (const row& body : db.call("v1_bodies", {array(std::vector{parked.number(0)})})) {
          g.planned_since = time_of(body.view(2));
        }
      }
    }
    g.running = g.holders.size() - g.planned;
    g.holders.resize(std::min(g.holders.size(), holders));
    add_longest_wait(limits, g.gate, g.waiting_since);
    add_longest_wait(limits, g.gate, g.planned_since);
  }
  return wants_longest ? limits : gates;
}

void read_most_parked(requests& server, const gate_query& query, transport::reply<std::vector<gate_info>> then) {
  const auto first = [query](session&) {
    return statement{"v1_most_parked", {query.prefix, as_bigint(query.limit)}, statement::effect::reads, true};
  };
  const auto read = [](session&, const rows* found) {
    std::vector<gate_info> gates;
    if (found == nullptr) return gates;
    for (const row& each : *found) gates.emplace_back().gate = each.text(0);
    return gates;
  };
  server.share<std::vector<gate_info>>("read what jobs wait for", std::move(then), first, read);
}

}  // namespace

void change_gates(requests& server, gate_changes changes, transport::reply<gate_answer> then) {
  const auto all = std::make_shared<const gate_changes>(std::move(changes));
  server.share<gate_answer>(
      "store what jobs wait for", std::move(then),
      [&server, all](session& db) { return changes_statement(server, db, *all); },
      [all](session& db, const rows* found) { return answer_to(*all, db, *found); });
}

void read_gates(requests& server, gate_query query, transport::reply<std::vector<gate_info>> then) {
  if (query.choice == gate_choice::most_parked) return read_most_parked(server, query, std::move(then));
  const bool wants_longest = query.choice == gate_choice::longest_wait;
  const auto first = [query, wants_longest](session&) {
    if (wants_longest) return statement{"v1_longest_waits", {query.prefix}, statement::effect::reads, true};
    if (query.holders == 0 && query.choice == gate_choice::all) return gates_statement("v1_gates_with_oldest", query);
    statement chosen = gates_statement("v1_limit_gates", query);
    chosen.arguments.emplace_back(static_cast<std::int64_t>(query.choice));
    return chosen;
  };
  const auto read = [query = std::move(query), wants_longest](session& db, const rows* found) {
    if (found == nullptr) return read_gate_by_gate(db, query);
    if (!wants_longest) return query.holders == 0 ? gates_of(*found) : with_blockers(db, gates_of(*found));
    std::vector<gate_info> limits;
    for (const row& each : *found) add_longest_wait(limits, each.view(0), time_of(each.view(1)));
    return limits;
  };
  server.share<std::vector<gate_info>>("read what jobs wait for", std::move(then), first, read);
}

void read_entries(requests& server, entry_query query, transport::reply<entry_page> then) {
  const auto read = [gate = query.gate](session&, const rows* found) { return entries_of(gate, *found); };
  server.share<entry_page>(
      "read the steps of a job", std::move(then),
      [query = std::move(query)](session&) { return entries_statement(query); }, read);
}

}  // namespace leveret::core::postgresql
