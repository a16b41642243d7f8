/// Sends in a transaction of the caller. The core makes the query, and Python runs it on the caller's connection.
#include <nanobind/stl/map.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "gil.hpp"
#include "send_many.hpp"
#include "signature.hpp"

namespace leveret::bindings {
namespace {

/// Line, queue, delay in ms, claim, shards, chosen id.
using written_job = std::tuple<nb::bytes, std::string, std::int64_t, wanted_claim, std::uint32_t, std::string>;

nb::object query_to_send(const client_handle& self, const line_writer& writer, const std::vector<written_job>& jobs,
                         bool want_results, bool wait) {
  std::vector<core::unsent_job> unsent;
  unsent.reserve(jobs.size());
  for (const auto& [line, queue, delay_ms, once, shards, chosen_id] : jobs) {
    core::envelope e = make_envelope(queue, delay_ms, want_results, shards, once);
    writer.address(e);
    e.chosen_id = chosen_id;
    unsent.push_back({std::move(e), std::string(line.c_str(), line.size())});
  }
  const std::shared_ptr<core::client> client = self.get();
  std::optional<core::sending_query> made;
  {
    const gil_released released;
    made = client->query_to_send(unsent, wait);
  }
  if (!made) return nb::none();
  nb::list messages;
  for (const core::published& message : made->messages) {
    messages.append(nb::make_tuple(lossy_text(message.id), message.jobs));
  }
  return nb::make_tuple(made->query.sql, made->query.parameters, messages, made->places);
}

}  // namespace

void init_transaction(nb::module_& m, nb::class_<client_handle>& client) {
  client.def(
      "query_to_send", &query_to_send, nb::arg("writer"), nb::arg("jobs"), nb::arg("want_results"), nb::arg("wait"),
      nb::sig("def query_to_send(self, writer: LineWriter, jobs: collections.abc.Sequence[tuple[bytes, str, int, "
              "tuple[str, int, int] | None, int, str]], want_results: bool, wait: bool) -> "
              "tuple[str, list[str], list[tuple[str, int]], list[int]] | None"),
      "Returns the query that stores jobs in the caller's transaction: its SQL, its parameters, (id, jobs) of "
      "each message, and for each job its message's index and its line. A job is its line, queue, delay in ms, "
      "idempotency key, shards and chosen id. Returns None if it would have to wait for the broker, and `wait` "
      "is false.");
  m.def("read_key_holders", &core::read_key_holders, nb::arg("answer"),
        "Returns the job that has the key of each message that a query did not store, by the message's index.");
}

}  // namespace leveret::bindings
