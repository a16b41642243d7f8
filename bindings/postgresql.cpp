/// What `leveret setup` and `leveret doctor` need of PostgreSQL. Nothing here creates a schema by itself.
#include <dlfcn.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <chrono>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "gil.hpp"
#include "transports/postgresql/client/schema.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::bindings {

namespace {

namespace postgresql = core::postgresql;

std::chrono::milliseconds sql_timeout(double seconds) {
  return std::chrono::ceil<std::chrono::milliseconds>(std::chrono::duration<double>(seconds));
}

postgresql::text_rows sql_rows(postgresql::admin_connection& db, const std::string& sql,
                               const std::vector<std::string>& arguments, double seconds) {
  const gil_released released;
  return db.run(sql, arguments, sql_timeout(seconds));
}

void run_outside_transaction(postgresql::admin_connection& db, const std::string& sql, double seconds) {
  const gil_released released;
  db.run_outside_transaction(sql, sql_timeout(seconds));
}

bool has_pooler(postgresql::admin_connection& db, double seconds) {
  const gil_released released;
  return db.has_pooler(sql_timeout(seconds));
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
  m.def("postgresql_publications_query", &postgresql::publications_query, nb::arg("schema"));
  nb::class_<postgresql::admin_connection>(m, "AdminConnection", "See schema.hpp. For one thread.")
      .def(nb::init<const std::string&>(), nb::arg("url"))
      .def("run", &sql_rows, nb::arg("sql"), nb::arg("arguments"), nb::arg("timeout"))
      .def("run_outside_transaction", &run_outside_transaction, nb::arg("sql"), nb::arg("timeout"))
      .def("has_pooler", &has_pooler, nb::arg("timeout"))
      .def("close", &postgresql::admin_connection::close);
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
