/// Sends in a transaction of the caller. The core makes the query, and Python runs it on the caller's connection.
#include <nanobind/stl/map.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/vector.h>

#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"

namespace leveret::bindings {
namespace {

nb::object query_to_send(const client_handle& self, const std::vector<std::pair<nb::bytes, timed_envelope>>& jobs,
                         bool wait) {
  std::vector<core::unsent_job> unsent;
  unsent.reserve(jobs.size());
  for (const auto& [line, e] : jobs) unsent.push_back({e.now(), std::string(bytes_view(line))});
  const auto made = without_gil(self, [&](core::client& c) { return c.query_to_send(unsent, wait); });
  if (!made) return nb::none();
  return nb::make_tuple(made->query.sql, made->query.parameters, messages_to_python(made->messages), made->places);
}

}  // namespace

void init_transaction(nb::module_& m, nb::class_<client_handle>& client) {
  client.def("query_to_send", &query_to_send, nb::arg("jobs"), nb::arg("wait"),
             nb::sig("def query_to_send(self, jobs: collections.abc.Sequence[tuple[bytes, Envelope]], wait: bool) -> "
                     "tuple[str, list[str], list[tuple[str, int]], list[int]] | None"),
             "Returns the query that stores lines in the caller's transaction: its SQL, its parameters, (id, jobs) of "
             "each message, and for each job its message's index and its line. Returns None if it would have to wait "
             "for the broker, and `wait` is false.");
  m.def("read_key_holders", &core::read_key_holders, nb::arg("answer"),
        "Returns the job that has the key of each message that a query did not store, by the message's index.");
}

}  // namespace leveret::bindings
