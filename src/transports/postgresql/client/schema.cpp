#include "transports/postgresql/client/schema.hpp"

#include <functional>
#include <iterator>
#include <leveret/error.hpp>
#include <sstream>
#include <string_view>

#include "transports/postgresql/client/session.hpp"

namespace leveret::core::postgresql {
namespace {

struct migration {
  const char* name;
  const char* sql;
};

// Each file is one string literal.
constexpr const char* kMigratingSql =
#include "transports/postgresql/sql/migrating.sql"
    ;
/// In the order of their numbers, from 1. migrating.sql has the rules for a new one.
constexpr migration kMigrations[] = {
    {
        "tables",
#include "transports/postgresql/sql/migrations/001_tables.sql"
    },
    {
        "later columns",
#include "transports/postgresql/sql/migrations/002_later_columns.sql"
    },
    {
        "places of cleaning",
#include "transports/postgresql/sql/migrations/003_places_of_cleaning.sql"
    },
    {
        "shorter sends",
#include "transports/postgresql/sql/migrations/004_shorter_sends.sql"
    },
    {
        "vouching",
#include "transports/postgresql/sql/migrations/005_vouching.sql"
    },
    {
        "split rests",
#include "transports/postgresql/sql/migrations/006_split_rests.sql"
    },
    {
        "leases after cancellations",
#include "transports/postgresql/sql/migrations/007_leases_after_cancellations.sql"
    },
};
constexpr const char* kSqlFiles[] = {
#include "transports/postgresql/sql/waking.sql"
    ,
#include "transports/postgresql/sql/basics.sql"
    ,
#include "transports/postgresql/sql/sending.sql"
    ,
#include "transports/postgresql/sql/owners.sql"
    ,
#include "transports/postgresql/sql/gates/names.sql"
    ,
#include "transports/postgresql/sql/gates/stored_form.sql"
    ,
#include "transports/postgresql/sql/gates/journal.sql"
    ,
#include "transports/postgresql/sql/gates/children.sql"
    ,
#include "transports/postgresql/sql/gates/waits.sql"
    ,
#include "transports/postgresql/sql/gates/permits.sql"
    ,
#include "transports/postgresql/sql/gates/admission.sql"
    ,
#include "transports/postgresql/sql/gates/commands.sql"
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
#include "transports/postgresql/sql/indexes.sql"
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

/// A function that lists itself and all that `sql` creates. Callers' plans keep the list until a setup replaces it.
std::string own_functions(const std::string& sql) {
  std::string list = "'own_functions()'";
  for (std::size_t at = sql.find(kCreateFunction); at != std::string::npos; at = sql.find(kCreateFunction, at)) {
    at += kCreateFunction.size();
    list.append(",\n    '").append(signature_of(sql.substr(at, sql.find(')', at) - at))).append("'");
  }
  return std::string(kCreateFunction) +
         "own_functions() RETURNS regprocedure[] LANGUAGE plpgsql IMMUTABLE AS $$\nBEGIN\n" + "  RETURN ARRAY[\n    " +
         list + "]::text[]::regprocedure[];\nEND $$;\n";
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

/// Runs the migrations that the schema's list lacks.
std::string migrations_sql() {
  std::string sql = std::string(kMigratingSql) + "\n";
  int count = 0;
  for (const migration& each : kMigrations) {
    const std::string number = std::to_string(++count);
    sql.append("IF NOT EXISTS (SELECT FROM leveret_migration WHERE number = ").append(number).append(") THEN");
    sql.append(each.sql).append("\nINSERT INTO leveret_migration (number, name) VALUES (").append(number);
    sql.append(", '").append(each.name).append("');\nEND IF;\n");
  }
  return sql;
}

/// Replaces functions and views by those in `files`, unless they are the same or newer.
std::string definitions_sql(const std::string& files) {
  const std::string definitions = files + own_functions(files + kRightsSql) + kRightsSql + "\n";
  const std::string checksums =
      "'migrated " + std::to_string(std::hash<std::string>{}(definitions)) + " ' || " + kChecksumSql;
  std::string sql = "IF (SELECT max(number) FROM leveret_migration) > " + std::to_string(std::size(kMigrations));
  sql += " THEN\n  IF to_regprocedure('v1_hello()') IS NULL THEN\n";
  sql += "    RAISE 'a newer release of Leveret has set up the schema %; upgrade this program', current_schema();\n";
  sql += "  END IF;\n-- Any DDL would break a blue/green deployment, so definitions that match are not replaced.\n";
  sql += "ELSIF (obj_description('schema_version'::regclass, 'pg_class') = " + checksums + ") IS NOT TRUE THEN\n";
  sql += definitions + "EXECUTE 'COMMENT ON TABLE schema_version IS ' || quote_literal(" + checksums + ");\n";
  return sql + "PERFORM mend_indexes(true);\nEND IF;\n";
}

/// Runs `changes` until they get all their locks, or the variable `give_up` has passed.
std::string with_short_lock_waits(const std::string& changes) {
  return R"sql(-- Sends wait behind a change that waits for an open transaction. So it soon undoes all, and tries again.
SET LOCAL lock_timeout = '200ms';
LOOP
BEGIN)sql" +
         changes + R"sql(EXIT;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
  IF clock_timestamp() > give_up THEN
    RAISE;
  END IF;
  PERFORM pg_sleep(0.5);
END;
END LOOP;
)sql";
}

}  // namespace

std::string setup_script(const std::string& schema, const std::string& then) {
  std::string files;
  for (const char* const file : kSqlFiles) files.append(file).append("\n");
  const std::string quoted = '"' + schema + '"';
  const std::string migrations = migrations_sql();
  std::string script = "DO $leveret$\nDECLARE\n";
  script += "  own_names name[] := '{" + own_names(migrations + files + kRightsSql) + "}';\n";
  // Only `leveret setup` has more to do. A URL that was copied from Prisma must not fill the application's schema.
  script += then.empty() ? "  may_share boolean := false;\n" : "  may_share boolean := true;\n";
  script += "  give_up timestamptz;\n";
  script += "  callers_path text := current_setting('search_path');\n";
  script += "  callers_timeout text := current_setting('lock_timeout');\nBEGIN\n";
  script += "-- Programs that start at the same time take turns.\n";
  script += "PERFORM pg_advisory_xact_lock(hashtext('leveret'), hashtext('" + schema + "'));\n";
  script += std::string("give_up := clock_timestamp() + ") + (then.empty() ? "'2s'" : "'20s'") + ";\n";
  script += "-- With IF NOT EXISTS, the role would need the right to create schemas even if this one exists.\n";
  script += "IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '" + schema + "') THEN\n";
  script += "  CREATE SCHEMA " + quoted + ";\nEND IF;\n";
  script += "SET LOCAL search_path = " + quoted + ", pg_temp;\n";
  script += with_short_lock_waits(migrations + definitions_sql(files) + then);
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
  return run_as(to_.role, sql, arguments, timeout);
}

void admin_connection::run_outside_transaction(const std::string& sql, std::chrono::milliseconds timeout) {
  if (!has_pooler(timeout)) {  // a setting of the session would reach its other clients
    const std::string role = to_.role.empty() ? "" : "; SET ROLE " + to_.role;
    run_as({}, "SET statement_timeout = 0; SET lock_timeout = 0" + role, {}, timeout);
  }
  run_as({}, sql, {}, timeout);
  close();
}

text_rows admin_connection::run_as(const std::string& role, const std::string& sql,
                                   const std::vector<std::string>& arguments, std::chrono::milliseconds timeout) {
  try {
    if (!db_) db_ = std::make_unique<connection>(to_, patience{timeout, timeout});
    connection& db = *db_;
    db.allow_silence(timeout);
    if (!role.empty()) db.script("BEGIN; SET LOCAL ROLE " + role);
    const rows found = arguments.empty() ? db.script(sql) : db.query_text(sql, arguments);
    if (!role.empty()) db.script("COMMIT");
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
    throw_error(e.is_denied() ? errc::refused : errc::storage,
                "cannot run SQL on " + to_.shown + ": " + e.state() + ": " + e.what());
  }
}

}  // namespace leveret::core::postgresql
