/// The servers that a URL of RabbitMQ or Redis names, and what `leveret doctor` asks their stores.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <chrono>
#include <optional>
#include <string>
#include <vector>

#include "base/typed_text.hpp"
#include "client_handle.hpp"
#include "transports/rabbitmq/amqp/url.hpp"
#include "transports/stores/redis/connection.hpp"
#include "transports/with_store/results_store.hpp"
#include "transports/with_store/sql/store_owner.hpp"

namespace leveret::bindings {
namespace {

core::broker_and_results urls_in(const std::string& url) {
  return core::split_results(std::string(core::trimmed(url)));
}

nb::list rabbitmq_servers(const std::string& url) {
  nb::list out;
  for (const core::rabbitmq::endpoint& s : core::rabbitmq::parse_url(urls_in(url).broker)) {
    out.append(struct_class("Server")(lossy_text(s.host), s.port, s.tls, lossy_text(s.user), lossy_text(s.password),
                                      lossy_text(s.vhost), lossy_text(s.certfile), lossy_text(s.keyfile),
                                      lossy_text(s.cacertfile), s.verify));
  }
  return out;
}

list_of<tuple_of<nb::str, bool>> ask_redis(const std::string& url,
                                           const std::vector<std::vector<std::string>>& commands, int timeout_ms) {
  std::vector<core::redis::reply> replies;
  {
    const gil_released released;
    replies = core::redis::ask(core::redis::parse_url(url), commands, std::chrono::milliseconds(timeout_ms));
  }
  nb::list out;
  for (const core::redis::reply& each : replies) out.append(nb::make_tuple(lossy_text(each.text), each.is_error()));
  return out;
}

nb::str redis_user(const std::string& url) { return nb::str(lossy_text(core::redis::parse_url(url).user)); }

std::optional<std::string> other_owner(const std::string& url, bool take) {
  const gil_released released;
  return core::other_owner(std::string(core::trimmed(url)), take);
}

bool sorts_records(const client_handle& self) { return !core::redis::is_redis_url(urls_in(self.url()).results); }

}  // namespace

void init_servers(nb::module_& m) {
  m.def("rabbitmq_servers", &rabbitmq_servers, nb::arg("url"),
        nb::sig("def rabbitmq_servers(url: str) -> list[leveret._structs.Server]"));
  m.def("ask_redis", &ask_redis, nb::arg("url"), nb::arg("commands"), nb::arg("timeout_ms"),
        "Returns for each command the text of its reply, and whether that is an error.");
  m.def("redis_user", &redis_user, nb::arg("url"), "Empty for the server's default user.");
  m.def("other_owner", &other_owner, nb::arg("url"), nb::arg("take") = false,
        "Who owns the URL's SQL store: None for its virtual host, and empty for nobody.");
  nb::borrow<nb::class_<client_handle>>(m.attr("Client"))
      .def("sorts_records", &sorts_records, "False if `read_records` gives only the ids of messages, in no order.");
}

}  // namespace leveret::bindings
