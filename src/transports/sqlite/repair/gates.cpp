#include "transports/sqlite/repair/gates.hpp"

#include <sqlite3.h>

#include <functional>
#include <optional>
#include <unordered_set>
#include <utility>

#include "codec/caught.hpp"
#include "codec/scanner.hpp"
#include "gates/stored_form.hpp"
#include "message/ids.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/store/store.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

namespace {

/// The columns of `gate` that count rows, and the query for their values. ?1 is kStoredNever.
constexpr std::string_view kGateCounts = "(entries, failed, held, resting, waiting)";
constexpr std::string_view kCountedRows =
    "(SELECT count(*), coalesce(sum(e.failed), 0), "
    "(SELECT coalesce(sum(" LEVERET_PERMIT_COUNT
    "), 0) "
    "FROM permit p WHERE p.gate = gate.gate AND p.ticket <> ''), "
    "(SELECT coalesce(sum(" LEVERET_PERMIT_COUNT
    "), 0) "
    "FROM permit p WHERE p.gate = gate.gate AND p.ticket = ''), "
    "(SELECT count(*) FROM parked p WHERE p.gate = CAST(gate.name AS BLOB) AND p.due = ?1 AND p.ticket <> '') "
    "FROM entry e WHERE e.gate = gate.gate)";

/// The messages that wait for a permit.
std::string waiting_bodies(const char* columns) {
  return std::string("SELECT ") + columns +
         " FROM delayed d CROSS JOIN body b ON b.msg = d.msg WHERE d.due = " + std::to_string(kStoredNever) +
         " AND b.due = " + std::to_string(kNeverDue);
}

std::optional<permits> permits_in(std::string_view stored_headers) {
  message m;
  m.headers = decode_headers(stored_headers);
  return permits_of(m);
}

std::string id_in_line(std::string_view line, std::string_view message_id) {
  std::string id;
  for (json::member_scanner each(line); each.next();) {
    if (each.key() == "id" && json::unescape(each.raw_value(), id)) break;
  }
  return id.empty() ? make_job_id(message_id, 1) : id;
}

/// Certain rows first, because the first row with a key is used.
void for_rows(page_file& pages, salvage& from, table t, const std::function<void(const row&, bool reached)>& use) {
  for (const bool reached : {true, false}) {
    for (const auto& [key, kept] : from.rows_of(t)) {
      if (const auto r = kept.reached == reached ? pages.read(kept.at) : std::nullopt) use(*r, reached);
    }
  }
}

void copy_gates(page_file& pages, salvage& from, connection& to) {
  statement gate(to,
                 "INSERT OR IGNORE INTO gate(gate, name, job, owner, expires, entries, failed, sealed, most, held, "
                 "resting, waiting) "
                 "VALUES(?1, ?2, ?3, ?4, ?5, 0, 0, ?6, ?7, 0, 0, 0)");
  for_rows(pages, from, table::gate, [&](const row& r, bool) {
    gate.run(r[0].number, r[1].bytes, r[2].bytes, r[3].bytes, r[4].number, r[7].number, r[8].number);
  });
  statement entry(to, sql::kAddEntry);
  for_rows(pages, from, table::entry, [&](const row& r, bool) {
    entry.run(r[0].number, r[1].number, blob_view{r[2].bytes}, std::int64_t{r[3].number != 0}, r[4].number,
              blob_view{r[5].bytes});
  });
  statement parked(to, sql::kAddParked);
  for_rows(pages, from, table::parked, [&](const row& r, bool) {
    parked.run(r[0].number, r[1].number, r[2].number, r[3].bytes, r[4].number, blob_view{r[5].bytes}, r[6].number,
               blob_view{r[7].bytes}, blob_view{r[8].bytes}, r[9].bytes);
  });
  to.execute(
      "DELETE FROM parked WHERE NOT EXISTS "
      "(SELECT 1 FROM delayed d WHERE d.due = parked.due AND d.msg = parked.msg AND d.queue = parked.queue)");
}

// A permit whose message is lost would never be given back. Next to a broker, the file does not have the messages.
void copy_permits(page_file& pages, salvage& from, connection& to) {
  std::unordered_set<std::string> tickets;
  statement headers(to, "SELECT headers FROM body WHERE length(headers) > 0");
  for (rows r = headers.query(); r.next();) {
    if (std::optional<permits> held = permits_in(r.blob(0))) tickets.insert(std::move(held->ticket));
  }
  statement permit(to, sql::kAddPermit);
  for_rows(pages, from, table::permit, [&](const row& r, bool reached) {
    const std::string& ticket = r[4].bytes;
    if (!ticket.empty() && tickets.count(ticket) == 0 && !(reached && from.whole(table::body))) return;
    permit.run(r[0].number, r[1].number, r[2].number, r[3].number, ticket, r[5].bytes, r[6].bytes);
  });
}

// A gate that was lost has one permit, until a worker tells the right number with the end of the first job.
void park_again(connection& to, std::int64_t& last_key) {
  statement waiting(to, waiting_bodies("b.msg, b.queue, b.headers, b.data, b.id").c_str());
  statement parked(to,
                   "INSERT OR IGNORE INTO parked(msg, queue, due, job, since, gate, entries, from_key, to_key, ticket) "
                   "VALUES(?1, ?2, ?3, ?4, ?5, ?6, 0, x'', x'', ?7)");
  statement gate(to,
                 "INSERT OR IGNORE INTO gate(gate, name, job, owner, expires, entries, failed, sealed, most, held, "
                 "resting, waiting) "
                 "VALUES(?1, ?2, '', '', 0, 0, 0, 0, 1, 0, 0, 0)");
  statement old_permit(to,
                       "DELETE FROM permit WHERE gate = (SELECT gate FROM gate WHERE name = ?1) AND ticket = ?2 AND "
                       "ticket <> ''");
  for (rows r = waiting.query(); r.next();) {
    const std::optional<permits> wanted = permits_in(r.blob(2));
    if (!wanted) continue;
    const std::string& name = wanted->gates.back();
    const std::string_view line = r.blob(3).substr(0, r.blob(3).find('\n'));
    parked.run(r.integer(0), r.integer(1), kStoredNever, id_in_line(line, r.text(4)), cancellable_since(line),
               blob_view{name}, wanted->ticket);
    last_key += gate.run(last_key + 1, name);
    old_permit.run(name, wanted->ticket);
  }
}

}  // namespace

bool has_gates(connection& db) { return db.integer(sql::kHasGates) != 0; }

std::vector<std::string> damage_of_gates(connection& db) {
  std::vector<std::string> damage;
  const auto note = [&damage](std::int64_t wrong, const char* what) {
    if (wrong != 0) damage.push_back(std::to_string(wrong) + what);
  };
  const bool exist = has_gates(db);
  const std::string astray = waiting_bodies("count(*)") + (exist ? " AND d.msg NOT IN (SELECT msg FROM parked)" : "");
  note(db.integer(astray.c_str()), " messages wait for a permit at no gate");
  if (!exist) return damage;
  note(db.integer("SELECT count(*) FROM (SELECT gate FROM entry UNION ALL SELECT gate FROM permit) "
                  "WHERE gate NOT IN (SELECT gate FROM gate)"),
       " entries and permits have lost their gate");
  std::string text = "SELECT count(*) FROM gate WHERE name <> ' ' || gate AND ";
  statement miscounted(db, text.append(kGateCounts).append(" <> ").append(kCountedRows).c_str());
  if (rows r = miscounted.query(kStoredNever); r.next()) note(r.integer(0), " gates have wrong counts");
  note(db.integer("SELECT count(*) FROM queue q LEFT JOIN parked_count c USING(queue) "
                  "WHERE coalesce(c.count, 0) <> (SELECT count(*) FROM parked p WHERE p.queue = q.queue)"),
       " queues have wrong counts of parked jobs");
  return damage;
}

void restore_gates(page_file& pages, salvage& from, connection& to, std::int64_t& last_key) {
  if (from.rows_of(table::gate).empty() && from.rows_of(table::parked).empty() &&
      to.integer(waiting_bodies("count(*)").c_str()) == 0) {
    return;
  }
  to.execute(sql::kGateSchema);
  copy_gates(pages, from, to);
  copy_permits(pages, from, to);
  park_again(to, last_key);
  to.execute(
      "DELETE FROM entry WHERE gate NOT IN (SELECT gate FROM gate);"
      "DELETE FROM permit WHERE gate NOT IN (SELECT gate FROM gate);"
      "INSERT INTO parked_count(queue, count) SELECT queue, count(*) FROM parked GROUP BY queue");
  std::string text = "UPDATE gate SET ";
  statement(to, text.append(kGateCounts).append(" = ").append(kCountedRows).c_str()).run(kStoredNever);
}

void hand_out_free_permits(const location& at, connection& db) {
  if (!has_gates(db)) return;
  gate_changes changes;
  statement limits(db, "SELECT name FROM gate WHERE job = '' AND expires = 0");
  for (rows r = limits.query(); r.next();) changes.permit_changes.emplace_back(plan_again{std::string(r.text(0))});
  store file(at, {});
  if (!file.begin(false)) throw database_error(SQLITE_BUSY, "another program writes to it");
  file.gates().change(changes, wall_clock_now());
  file.commit();
}

}  // namespace leveret::core::sqlite
