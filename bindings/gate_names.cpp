/// The names of gates for Python. src/gates/names.hpp explains each function.
#include <nanobind/stl/map.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>

#include <chrono>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "gates/names.hpp"
#include "gates/turns.hpp"

namespace leveret::bindings {

void init_gate_names(nb::module_& m) {
  using core::gate_kind;
  using core::limit_name;
  nb::enum_<gate_kind>(m, "GateKind")
      .value("STEPS", gate_kind::steps)
      .value("CATCHES", gate_kind::catches)
      .value("TOLD", gate_kind::told)
      .value("SENT", gate_kind::sent)
      .value("ENDS", gate_kind::ends)
      .value("LIMIT", gate_kind::limit)
      .value("NUMBERS", gate_kind::numbers)
      .value("TURN", gate_kind::turn)
      .value("PARKED", gate_kind::parked)
      .value("VERSIONS", gate_kind::versions)
      .value("OTHER", gate_kind::other);
  m.def("kind_of_gate", &core::kind_of_gate, nb::arg("gate"));
  m.def("gates_of_kind", &core::gates_of_kind, nb::arg("kind"));

  m.def("steps_gate", &core::steps_gate, nb::arg("job"), nb::arg("first_since"));
  m.def("steps_gates", &core::steps_gates, nb::arg("job"));
  m.def(
      "first_since_of_gate", [](std::string_view steps) { return core::first_since_of_gate(steps).value_or(0); },
      nb::arg("steps"));
  m.def("catch_gate", &core::catch_gate, nb::arg("steps"));
  m.def("told_gate", &core::told_gate, nb::arg("job"));

  m.def("sent_gate", &core::sent_gate, nb::arg("group"));
  m.def("ends_gate", &core::ends_gate, nb::arg("group"));
  m.def("group_of_gate", &core::group_of_gate, nb::arg("gate"));
  m.def("reply_of_group", &core::reply_of_group, nb::arg("group"));
  m.def("is_group_reply", &core::is_group_reply, nb::arg("reply"));
  m.def("group_of_reply", &core::group_of_reply, nb::arg("reply"));
  m.def("gate_of_reply", &core::gate_of_reply, nb::arg("reply"));

  nb::class_<limit_name>(m, "LimitName")
      .def_ro("name", &limit_name::name)
      .def_prop_ro("per_ms", [](const limit_name& self) { return self.per.count(); })
      .def_ro("until_end", &limit_name::until_end)
      .def_ro("by", &limit_name::by)
      .def_ro("cost", &limit_name::cost);
  m.def(
      "limit_gates",
      [](std::string_view task, const std::string& name, std::int64_t per_ms, bool until_end, const std::string& by,
         const std::string& cost) {
        return core::limit_gates(task, {name, std::chrono::milliseconds(per_ms), until_end, by, cost});
      },
      nb::arg("task"), nb::arg("name"), nb::arg("per_ms"), nb::arg("until_end"), nb::arg("by"), nb::arg("cost"));
  m.def(
      "turn_of",
      [](const std::map<std::string, std::string>& headers) {
        core::message with_them;
        for (const auto& [name, value] : headers) with_them.headers.push_back({name, value});
        return core::turn_of(with_them);
      },
      nb::arg("headers"));
  m.def("gate_of_key", &core::gate_of_key, nb::arg("limit"), nb::arg("key"));
  m.def("limit_of_numbers", &core::limit_of_numbers, nb::arg("numbers"));
  m.def("read_limit_name", &core::read_limit_name, nb::arg("gate"));
  m.def("limit_of_gate", &core::limit_of_gate, nb::arg("gate"));
  m.def("key_of_gate", &core::key_of_gate, nb::arg("gate"));
  m.def("behind_limit", &core::behind_limit, nb::arg("gate"));
  m.def("line_gates", &core::line_gates, nb::arg("limit"));
  m.def("is_line", &core::is_line, nb::arg("gate"));
  m.def("gate_of_line", &core::gate_of_line, nb::arg("line"));
  m.def("gates_named", &core::gates_named, nb::arg("kind"), nb::arg("name"));
}

}  // namespace leveret::bindings
