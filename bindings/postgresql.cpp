/// What `leveret setup` and `leveret doctor` need of PostgreSQL. Nothing here creates a schema by itself.
#include <dlfcn.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <chrono>
#include <leveret/error.hpp>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "gil.hpp"
#include "transports/postgresql/client/schema.hpp"
#include "transports/postgresql/client/session.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::bindings {

namespace {

namespace postgresql = core::postgresql;

std::chrono::milliseconds sql_timeout(double seconds) {
  return std::chrono::ceil<std::chrono::milliseconds>(std::chrono::duration<double>(seconds));
}

postgresql::text_rows sql_rows(const std::string& url, const std::string& sql,
                               const std::vector<std::string>& arguments, double seconds) {
  const gil_released released;
  return postgresql::run_sql(url, sql, arguments, sql_timeout(seconds));
}

bool has_pooler(const std::string& url, double seconds) {
  const gil_released released;
  const postgresql::address to = postgresql::parse_url(url);
  try {
    postgresql::connection db(to, {sql_timeout(seconds), sql_timeout(seconds)});
    return !to.keeps_session &&
           db.script("SELECT pg_backend_pid()").first().text(0) != std::to_string(db.backend_pid());
  } catch (const std::runtime_error& e) {
    throw broker_unavailable(postgresql::cannot_connect(to, e.what()));
  }
}

std::string libpq_path() {
  const gil_released released;
  Dl_info library{};
  return ::dladdr(reinterpret_cast<void*>(postgresql::pq().connect), &library) == 0 ? "" : library.dli_fname;
}

}  // namespace

void init_postgresql(nb::module_& m) {
  m.def(
      "postgresql_schema", [](const std::string& url) { return postgresql::parse_url(url).schema; }, nb::arg("url"),
      "Returns the schema that a URL names. It has only lower-case letters, digits and '_'.");
  m.def(
      "postgresql_setup_script",
      [](const std::string& url, const std::string& then) {
        return postgresql::setup_script(postgresql::parse_url(url).schema, then);
      },
      nb::arg("url"), nb::arg("then"),
      "Returns the statement that creates or upgrades a URL's schema, and runs the PL/pgSQL `then` at its end.");
  m.def("postgresql_run", &sql_rows, nb::arg("url"), nb::arg("sql"), nb::arg("arguments"), nb::arg("timeout"),
        "Connects, runs SQL in one transaction, and returns the rows of its last statement as text. With arguments it "
        "must be one statement.");
  m.def("postgresql_has_pooler", &has_pooler, nb::arg("url"), nb::arg("timeout"),
        "Connects, and tells whether a pooler such as PgBouncer is in front of the server.");
  m.def(
      "split_results",
      [](const std::string& url) {
        core::broker_and_results split = core::split_results(url);
        return std::pair(std::move(split.broker), std::move(split.results));
      },
      nb::arg("url"), "Returns the URL of the broker alone, and that of its store for results or an empty text.");
  m.def("libpq_path", &libpq_path, "Loads PostgreSQL's client library, and returns its path.");
}

}  // namespace leveret::bindings
