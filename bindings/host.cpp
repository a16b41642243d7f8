/// Information about this build, and checks of names and URLs.
#include <leveret/abi.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>

#include <leveret/version.hpp>

#include "base/typed_text.hpp"
#include "base/wall_clock.hpp"
#include "bindings.hpp"
#include "message/ordered.hpp"
#include "message/queue_names.hpp"
#include "message/shards.hpp"
#include "sending/chosen_id.hpp"
#include "transports/default_url.hpp"
#include "transports/transport.hpp"
#include "worker/reporting/causes.hpp"

namespace leveret::bindings {

void init_host(nb::module_& m) {
  m.attr("version") = LEVERET_VERSION;
  m.attr("abi_version") = LEVERET_ABI_VERSION;
  m.def(
      "libraries",
      [] {
        nb::dict out;
        out["rabbitmq-c"] = LEVERET_BUILT_RABBITMQ;
        out["hiredis"] = LEVERET_BUILT_HIREDIS;
        out["sqlite"] = LEVERET_BUILT_SQLITE;
        out["simdjson"] = LEVERET_BUILT_SIMDJSON;
        out["openssl"] = LEVERET_BUILT_OPENSSL;
        return out;
      },
      nb::sig("def libraries() -> dict[str, str]"), "The versions of the system libraries that this was built with.");
  m.def("default_url", &core::default_url,
        "The URL to use if none is given: LEVERET_URL, or leveret.db next to the nearest pyproject.toml or in the "
        "working directory.");
  m.def("display_url", &core::display_url, nb::arg("url"),
        "The URL for messages, with the absolute path or the host, and without a password. Raises ValueError if the "
        "URL is invalid.");
  m.def("read_duration", &core::read_duration, nb::arg("text"),
        "The seconds of a text such as 90, 5m or 1h 30min. None if it is not a duration.");
  m.def(
      "read_size", &core::read_size, nb::arg("text"), nb::arg("plain") = 1,
      "The bytes of a text such as 256MB or 1.5Gi. A number alone counts in `plain` bytes. None if it is not a size.");
  m.def("cause_of", &core::cause_of, nb::arg("error"), "The cause under which workers count an error.");
  m.def("wall_clock", &core::wall_clock_now, "Milliseconds since 1970, by the clock that makes jobs due.");
  m.def("chosen_job_id", &core::chosen_job_id, nb::arg("id"),
        "The `id` in the line of a job whose id the application chose. Raises ValueError if the id is invalid.");
  m.def("check_queue_name", &core::check_queue_name, nb::arg("name"),
        "Raises ValueError with the reason if the queue name is invalid.");
  m.def(
      "ordered_queue",
      [](const std::string& queue, const std::string& key) { return core::ordered_queue(queue, core::shard_of(key)); },
      nb::arg("queue"), nb::arg("key"), "The queue that keeps the jobs of a key in order.");
  m.def("check_shards", &core::check_shards, nb::arg("queue"), nb::arg("shards"),
        "Raises ValueError with the reason if the queue cannot have this number of shards.");
  m.def(
      "shard_queue", [](const std::string& queue, std::uint32_t shard) { return core::shard_queue(queue, shard); },
      nb::arg("queue"), nb::arg("shard"), "The queue of a shard, from 0 on.");
  m.attr("ordered_shards") = core::kOrderedShards;
}

}  // namespace leveret::bindings
