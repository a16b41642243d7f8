#include "transports/postgresql/client/schema.hpp"

#include <functional>
#include <leveret/error.hpp>
#include <sstream>
#include <string_view>

#include "transports/postgresql/client/session.hpp"

namespace leveret::core::postgresql {
namespace {

// Each file is one string literal.
constexpr const char* kTablesSql =
#include "transports/postgresql/sql/tables.sql"
    ;
constexpr const char* kSqlFiles[] = {
#include "transports/postgresql/sql/waking.sql"
    ,
#include "transports/postgresql/sql/basics.sql"
    ,
#include "transports/postgresql/sql/sending.sql"
    ,
#include "transports/postgresql/sql/owners.sql"
    ,
#include "transports/postgresql/sql/gates.sql"
    ,
#include "transports/postgresql/sql/parking.sql"
    ,
#include "transports/postgresql/sql/turns.sql"
    ,
#include "transports/postgresql/sql/telling.sql"
    ,
#include "transports/postgresql/sql/consuming.sql"
    ,
#include "transports/postgresql/sql/handing_over.sql"
    ,
#include "transports/postgresql/sql/results.sql"
    ,
#include "transports/postgresql/sql/removing.sql"
    ,
#include "transports/postgresql/sql/expiring.sql"
    ,
#include "transports/postgresql/sql/facts.sql"
    ,
#include "transports/postgresql/sql/reading.sql"
    ,
#include "transports/postgresql/sql/finding.sql"
    ,
#include "transports/postgresql/sql/public.sql"
    ,
#include "transports/postgresql/sql/mending.sql"
};
constexpr const char* kRightsSql =
#include "transports/postgresql/sql/rights.sql"
    ;

/// A checksum of what the catalogs say about all that kSqlFiles and kRightsSql define, except for the rights of roles.
constexpr const char* kChecksumSql = R"sql((
  SELECT encode(sha256(textsend(string_agg(item, ' ' ORDER BY item COLLATE "C"))), 'hex')
  FROM to_regnamespace(quote_ident(current_schema())) here, LATERAL (
    SELECT pg_get_functiondef(oid) || has_function_privilege('public', oid, 'EXECUTE') FROM pg_proc
    WHERE pronamespace = here AND proname = ANY (own_names) AND prokind = 'f'
    UNION ALL
    SELECT concat(relname, reloptions, pg_get_viewdef(oid)) FROM pg_class
    WHERE relnamespace = here AND relname = ANY (own_names) AND relkind = 'v'
    UNION ALL
    SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = to_regclass('receipt')) found (item)))sql";

constexpr std::string_view kCreateFunction = "\nCREATE OR REPLACE FUNCTION ";

/// Turns `name(a text, OUT b bigint, c jsonb DEFAULT NULL` into `name(text,jsonb)`.
std::string signature_of(const std::string& head) {
  const std::size_t open = head.find('(') + 1;
  std::string types;
  std::istringstream arguments(head.substr(open));
  for (std::string argument; std::getline(arguments, argument, ',');) {
    std::string name;
    std::string type;
    std::istringstream words(argument);
    words >> name >> type;
    if (name == "INOUT" || name == "VARIADIC") words >> type;
    if (name != "OUT") types.append(types.empty() ? "" : ",").append(type);
  }
  return head.substr(0, open) + types + ')';
}

/// A function that lists itself and all that `sql` creates.
std::string own_functions(const std::string& sql) {
  std::string list = "'own_functions()'";
  for (std::size_t at = sql.find(kCreateFunction); at != std::string::npos; at = sql.find(kCreateFunction, at)) {
    at += kCreateFunction.size();
    list.append(",\n    '").append(signature_of(sql.substr(at, sql.find(')', at) - at))).append("'");
  }
  return std::string(kCreateFunction) + "own_functions() RETURNS regprocedure[] LANGUAGE plpgsql AS $$\nBEGIN\n" +
         "  RETURN ARRAY[\n    " + list + "]::text[]::regprocedure[];\nEND $$;\n";
}

/// The names of all that `sql` creates, with commas between them.
std::string own_names(const std::string& sql) {
  std::string list = "own_functions";
  for (const std::string_view head :
       {"CREATE TABLE ", "CREATE TYPE ", "CREATE SEQUENCE ", "REPLACE VIEW ", "REPLACE FUNCTION "}) {
    for (std::size_t at = sql.find(head); at != std::string::npos; at = sql.find(head, at)) {
      at += head.size();
      list.append(", ").append(sql, at, sql.find_first_of(" (;", at) - at);
    }
  }
  return list;
}

}  // namespace

std::string setup_script(const std::string& schema, const std::string& then) {
  std::string files;
  for (const char* const file : kSqlFiles) files.append(file).append("\n");
  const std::string quoted = '"' + schema + '"';
  std::string script = "DO $leveret$\nDECLARE\n";
  script += "  own_names name[] := '{" + own_names(kTablesSql + files + kRightsSql) + "}';\n";
  // Only `leveret setup` has more to do. A URL that was copied from Prisma must not fill the application's schema.
  script += then.empty() ? "  may_share boolean := false;\n" : "  may_share boolean := true;\n";
  script += "  callers_path text := current_setting('search_path');\n";
  script += "  callers_timeout text := current_setting('lock_timeout');\nBEGIN\n";
  script += "-- Programs that start at the same time take turns.\n";
  script += "PERFORM pg_advisory_xact_lock(hashtext('leveret'), hashtext('" + schema + "'));\n";
  script += "-- Sends would wait behind a change that waits for an open transaction.\n";
  script += "SET LOCAL lock_timeout = '2s';\n";
  script += "-- With IF NOT EXISTS, the role would need the right to create schemas even if this one exists.\n";
  script += "IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '" + schema + "') THEN\n";
  script += "  CREATE SCHEMA " + quoted + ";\nEND IF;\n";
  script += "SET LOCAL search_path = " + quoted + ", pg_temp;\n";
  const std::string definitions = files + own_functions(files + kRightsSql) + kRightsSql + "\n";
  const std::string checksums = "'" + std::to_string(std::hash<std::string>{}(definitions)) + " ' || " + kChecksumSql;
  script += kTablesSql;
  script += "\n-- Any DDL would break a blue/green deployment, so definitions that match are not replaced.\n";
  script += "IF (obj_description('schema_version'::regclass, 'pg_class') = " + checksums + ") IS NOT TRUE THEN\n";
  script += definitions;
  script += "EXECUTE 'COMMENT ON TABLE schema_version IS ' || quote_literal(" + checksums + ");\nEND IF;\n" + then;
  script +=
      "PERFORM set_config('search_path', callers_path, true), set_config('lock_timeout', callers_timeout, true);\n";
  return script + "END $leveret$;\n";
}

std::string publications_query(const std::string& schema) {
  return "SELECT 'the publication ' || pubname || ' includes the tables of the schema " + schema +
         ", and a subscriber that lacks them stops replicating all tables; publish only your own tables, or give "
         "Leveret a database of its own' AS warning FROM pg_publication WHERE puballtables OR pubname IN "
         "(SELECT pubname FROM pg_publication_tables WHERE schemaname = '" +
         schema + "') ORDER BY pubname";
}

bool admin_connection::has_pooler(std::chrono::milliseconds timeout) {
  const text_rows process = run("SELECT pg_backend_pid()", {}, timeout);
  return !to_.keeps_session && process.at(0).at(0) != std::to_string(db_->backend_pid());
}

text_rows admin_connection::run(const std::string& sql, const std::vector<std::string>& arguments,
                                std::chrono::milliseconds timeout) {
  try {
    if (!db_) db_ = std::make_unique<connection>(to_, patience{timeout, timeout});
    connection& db = *db_;
    db.allow_silence(timeout);
    if (!to_.role.empty()) db.script("BEGIN; SET LOCAL ROLE " + to_.role);
    const rows found = arguments.empty() ? db.script(sql) : db.query_text(sql, arguments);
    if (!to_.role.empty()) db.script("COMMIT");
    text_rows out;
    for (const row& each : found) {
      auto& values = out.emplace_back();
      for (int i = 0; i < pq().column_count(found.result()); ++i) {
        values.push_back(each.is_null(i) ? std::nullopt : std::optional(each.text(i)));
      }
    }
    return out;
  } catch (const connection_lost& e) {
    close();
    throw broker_unavailable(cannot_connect(to_, e.what()));
  } catch (const sql_error& e) {
    close();
    throw_error(e.is_denied() ? errc::refused : errc::storage, "cannot run SQL on " + to_.shown + ": " + e.what());
  }
}

}  // namespace leveret::core::postgresql
