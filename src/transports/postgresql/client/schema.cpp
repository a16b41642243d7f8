#include "transports/postgresql/client/schema.hpp"

#include <leveret/error.hpp>

#include "transports/postgresql/client/connection.hpp"
#include "transports/postgresql/client/session.hpp"

namespace leveret::core::postgresql {
namespace {

// Each file is one string literal.
constexpr const char* kSqlFiles[] = {
#include "transports/postgresql/sql/tables.sql"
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
#include "transports/postgresql/sql/consuming.sql"
    ,
#include "transports/postgresql/sql/results.sql"
    ,
#include "transports/postgresql/sql/removing.sql"
    ,
#include "transports/postgresql/sql/facts.sql"
    ,
#include "transports/postgresql/sql/reading.sql"
    ,
#include "transports/postgresql/sql/finding.sql"
    ,
#include "transports/postgresql/sql/public.sql"
    ,
#include "transports/postgresql/sql/rights.sql"
};

}  // namespace

std::string setup_script(const std::string& schema) {
  const std::string quoted = '"' + schema + '"';
  std::string script = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;\n";
  script += "-- Programs that start at the same time take turns.\n";
  script += "SELECT pg_advisory_xact_lock(hashtext('leveret'), hashtext('" + schema + "'));\n";
  script += "-- Sends would wait behind a change that waits for an open transaction.\n";
  script += "SET LOCAL lock_timeout = '2s';\n";
  script += "-- With IF NOT EXISTS, the role would need the right to create schemas even if this one exists.\n";
  script += "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '" + schema + "') THEN\n";
  script += "  CREATE SCHEMA " + quoted + ";\nEND IF; END $$;\n";
  script += "SET LOCAL search_path = " + quoted + ", pg_temp;\n";
  for (const char* const file : kSqlFiles) script.append(file).append("\n");
  return script;
}

text_rows run_sql(const std::string& url, const std::string& sql, const std::vector<std::string>& arguments,
                  std::chrono::milliseconds timeout) {
  const address to = parse_url(url);
  try {
    connection db(to, {timeout, timeout});
    const rows found = arguments.empty() ? db.script(sql) : db.query_text(sql, arguments);
    text_rows out;
    for (const row& each : found) {
      auto& values = out.emplace_back();
      for (int i = 0; i < pq().column_count(found.result()); ++i) {
        values.push_back(each.is_null(i) ? std::nullopt : std::optional(each.text(i)));
      }
    }
    return out;
  } catch (const connection_lost& e) {
    throw broker_unavailable(cannot_connect(to, e.what()));
  } catch (const sql_error& e) {
    throw_error(e.is_denied() ? errc::refused : errc::storage, "cannot run SQL on " + to.shown + ": " + e.what());
  }
}

}  // namespace leveret::core::postgresql
