/// Gates for Python: steps, children, and what people see of them. src/gates/names.hpp explains them.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include <array>
#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "encode.hpp"
#include "gates/stored_form.hpp"
#include "gil.hpp"
#include "handlers/limit_key.hpp"
#include "sending/children.hpp"

namespace leveret::bindings {
namespace {

std::string string_of(const nb::bytes& bytes) { return {bytes.c_str(), bytes.size()}; }

std::optional<nb::bytes> keep_entry(const client_handle& self, const std::string& gate, const std::string& job,
                                    const std::string& key, const nb::bytes& value, bool failed) {
  core::gate_changes changes;
  changes.kept.push_back({gate, job});
  changes.entries.push_back({gate, key, string_of(value), failed});
  const core::gate_answer answer = without_gil(self, [&](core::client& c) { return c.change_gates(changes); });
  const std::optional<std::string>& earlier = answer.earlier.at(0);
  return earlier ? std::optional(bytes_of(*earlier)) : std::nullopt;
}

nb::list read_gates(const client_handle& self, std::vector<std::string> names, std::vector<std::string> jobs,
                    std::string prefix, std::string after, std::size_t limit, std::size_t holders,
                    std::string_view choice) {
  core::gate_query query{std::move(names), std::move(jobs), std::move(prefix), std::move(after), limit, holders};
  if (choice == "in_use") query.choice = core::gate_choice::in_use;
  if (choice == "waiting") query.choice = core::gate_choice::waiting;
  if (choice == "longest_wait") query.choice = core::gate_choice::longest_wait;
  if (choice == "most_parked") query.choice = core::gate_choice::most_parked;
  nb::list out;
  for (const core::gate_info& g : without_gil(self, [&](core::client& c) { return c.read_gates(query); })) {
    nb::list held;
    for (const core::permit_holder& h : g.holders) {
      held.append(struct_class("Holder")(lossy_text(h.ticket), lossy_text(h.job), lossy_text(h.queue), h.since));
    }
    out.append(struct_class("Gate")(lossy_text(g.gate), lossy_text(g.job), lossy_text(g.owner), g.entries, g.failed,
                                    g.sealed, g.most, g.held, g.waiting, held, g.waiting_since, g.running, g.planned,
                                    g.planned_since, g.children, lossy_text(g.blocked_by)));
  }
  return out;
}

tuple_of<list_of<tuple_of<nb::str, nb::bytes, bool, int>>, bool> read_entries(const client_handle& self,
                                                                              std::string gate,
                                                                              std::vector<std::string> keys,
                                                                              std::string first, std::size_t limit) {
  const core::entry_query query{std::move(gate), std::move(keys), std::move(first), limit};
  const core::entry_page page = without_gil(self, [&](core::client& c) { return c.read_entries(query); });
  nb::list entries;
  for (const core::gate_entry& e : page.entries) {
    entries.append(nb::make_tuple(lossy_text(e.key), bytes_of(e.value), e.failed, e.time));
  }
  return nb::make_tuple(entries, page.more);
}

using limit_key = std::optional<std::string>;

std::tuple<std::vector<std::tuple<limit_key, std::uint32_t>>, bool> read_numbers(const client_handle& self,
                                                                                 const std::string& limit,
                                                                                 const std::vector<limit_key>& keys,
                                                                                 const limit_key& first,
                                                                                 std::size_t size) {
  core::entry_query query{core::numbers_gate(limit), {}, keys.empty() ? core::stored_number_key(first) : "", size};
  if (query.gate.empty()) return {};
  for (const limit_key& key : keys) query.keys.push_back(core::stored_number_key(key));
  const core::entry_page page = without_gil(self, [&](core::client& c) { return c.read_entries(query); });
  std::vector<std::tuple<limit_key, std::uint32_t>> numbers;
  for (const core::gate_entry& entry : page.entries) {
    const core::set_limit number = core::read_set_limit(entry);
    numbers.emplace_back(number.key, number.most.value_or(0));
  }
  return {std::move(numbers), page.more};
}

void change(const client_handle& self, const core::gate_changes& changes) {
  without_gil(self, [&](core::client& c) { return c.change_gates(changes); });
}

nb::bytes encode_result(nb::handle value, const nb::object& types, nb::handle to_builtins) {
  constexpr std::size_t kDepth = 2;  // inside an entry, as a result is inside its line
  core::text_buffer out;
  encoder enc(out, to_builtins.ptr());
  if (!enc.write_result(value.ptr(), kDepth, describer(types))) {
    const encode_failure& failure = enc.failure();
    if (failure.what != encode_failure::kind::python) {
      PyErr_SetString(failure.what == encode_failure::kind::type ? PyExc_TypeError : PyExc_ValueError,
                      ("value" + failure.path + ": " + failure.text).c_str());
    }
    throw nb::python_error();
  }
  const std::string_view json = out.view();
  const bool has_type = json.substr(0, 2) == "{,";
  return bytes_of(has_type ? "{" + std::string(json.substr(2)) : R"({"result":)" + std::string(json) + "}");
}

class children_handle {
 public:
  children_handle(const client_handle& through, std::string parent, std::string steps, core::unix_ms since)
      : client_(through.get()), sender_(*client_, std::move(parent), std::move(steps), since) {}

  [[nodiscard]] const std::string& group() const { return sender_.group(); }

  void add(std::string_view task, const nb::bytes& line, const timed_envelope& e) {
    const std::string_view text = bytes_view(line);
    const gil_released released;
    sender_.add(e.to, e.start, task, text);
  }

  void keep(std::string key, const nb::bytes& value) { sender_.keep(std::move(key), string_of(value)); }

  tuple_of<nb::str, nb::bytes> finish(std::string key, const nb::bytes& value) {
    constexpr std::array kNames{"opened", "earlier", "cancelled", "incomplete", "id_taken"};
    std::string step = string_of(value);
    core::gate_answer answer;
    {
      const gil_released released;
      answer = sender_.finish(std::move(key), std::move(step));
    }
    return nb::make_tuple(kNames.at(static_cast<std::size_t>(answer.opening)), bytes_of(answer.detail));
  }

 private:
  std::shared_ptr<core::client> client_;
  core::child_sender sender_;
};

}  // namespace

void init_gates(nb::module_& m, nb::class_<client_handle>& client) {
  init_gate_names(m);
  using names = std::vector<std::string>;
  client
      .def("keep_entry", &keep_entry, nb::arg("gate"), nb::arg("job"), nb::arg("key"), nb::arg("value"),
           nb::arg("failed") = false,
           "Puts an entry into a gate of a job, in one commit. Returns the value that was there first, or None. A "
           "failed entry can be replaced.")
      .def(
          "read_gates", &read_gates, nb::arg("names") = names(), nb::arg("jobs") = names(), nb::arg("prefix") = "",
          nb::arg("after") = "", nb::arg("limit") = 1000, nb::arg("holders") = 0, nb::arg("choice") = "all",
          nb::sig("def read_gates(self, names: collections.abc.Sequence[str] = (), "
                  "jobs: collections.abc.Sequence[str] = (), prefix: str = \"\", after: str = \"\", limit: int = 1000, "
                  "holders: int = 0, choice: str = \"all\") -> list[leveret._structs.Gate]"),
          "Returns gates, sorted by name. `choice` is the name of a gate_choice.")
      .def(
          "read_entries", &read_entries, nb::arg("gate"), nb::arg("keys") = names(), nb::arg("first") = "",
          nb::arg("limit") = 1000,
          "Returns (key, value, failed, time) of the entries with these keys, or of those from the key `first` on, and "
          "whether there are more.")
      .def(
          "seal_gate",
          [](const client_handle& self, const std::string& gate) {
            core::gate_changes changes;
            changes.sealed.push_back(gate);
            change(self, changes);
          },
          nb::arg("gate"), "From now on, no failed entry of the gate is replaced.")
      .def(
          "keep_catch_gate",
          [](const client_handle& self, const std::string& steps, const std::string& job, const std::string& key,
             bool undoes) {
            core::gate_changes changes;
            changes.kept = {{steps, job}, {core::catch_gate(steps), job, steps}};
            changes.entries.push_back({steps, key, "{}"});
            if (undoes) changes.sealed.push_back(core::catch_gate(steps));
            change(self, changes);
          },
          nb::arg("steps"), nb::arg("job"), nb::arg("key"), nb::arg("undoes"),
          "Stores that a job catches its cancellation, or has begun its undo, together with an empty entry of its "
          "steps.")
      .def(
          "keep_gate",
          [](const client_handle& self, const std::string& gate, const std::string& job, std::int64_t longer_ms) {
            core::gate_changes changes;
            changes.kept.push_back({gate, job, {}, core::kUnusedGateStays + std::chrono::milliseconds(longer_ms)});
            change(self, changes);
          },
          nb::arg("gate"), nb::arg("job"), nb::arg("longer_ms"), "Keeps a gate of a job so much longer than usual.")
      .def(
          "return_permit",
          [](const client_handle& self, const std::string& gate, const std::string& ticket) {
            core::gate_changes changes;
            changes.permit_changes.emplace_back(core::release_permit{gate, ticket});
            change(self, changes);
          },
          nb::arg("gate"), nb::arg("ticket"), "Takes a permit from its holder.")
      .def(
          "keep_number",
          [](const client_handle& self, const std::string& limit, const limit_key& key,
             std::optional<std::uint32_t> most) {
            core::gate_changes changes;
            changes.numbers.push_back({limit, key, most});
            change(self, changes);
          },
          nb::arg("limit"), nb::arg("key").none(), nb::arg("most").none(), "Sets the number of a limit, or removes it.")
      .def("read_numbers", &read_numbers, nb::arg("limit"), nb::arg("keys"), nb::arg("first").none() = nb::none(),
           nb::arg("page") = 1000,
           "Returns (key, number) of what was set for these keys of a limit, or for those from `first` on, and whether "
           "there are more. The key None stands for all keys, and comes first.")
      .def(
          "apply_numbers",
          [](const client_handle& self, const names& gates) {
            core::gate_changes changes;
            for (const std::string& gate : gates) changes.permit_changes.emplace_back(core::plan_again{gate});
            change(self, changes);
          },
          nb::arg("gates"), "Lets out the jobs that may leave these gates of a limit, whose number has changed.")
      .def(
          "tell",
          [](const client_handle& self, const std::string& id, const std::string& name, const nb::bytes& value) {
            std::string told = string_of(value);
            without_gil(self, [&](core::client& c) { c.tell(id, name, std::move(told)); });
          },
          nb::arg("id"), nb::arg("name"), nb::arg("value"), "Keeps a value for the job that has this id now.");
  m.def(
      "limit_key",
      [](std::string_view value, std::string_view type) {
        using core::key_type;
        return core::key_text(value, type == "uuid"      ? key_type::uuid
                                     : type == "decimal" ? key_type::decimal
                                                         : key_type::any);
      },
      nb::arg("value"), nb::arg("type"), "Returns the text of a limit's key, given as JSON.");
  m.def("encode_result", &encode_result, nb::arg("value").none(), nb::arg("types").none(), nb::arg("to_builtins"),
        "Writes a value as the result of a job is written: an object with `result` and, if needed, `value_type`.");
  nb::class_<children_handle>(m, "ChildSender", "Sends the children of a job, all or none. For one thread.")
      .def(nb::init<const client_handle&, std::string, std::string, core::unix_ms>(), nb::arg("client"),
           nb::arg("parent"), nb::arg("steps"), nb::arg("since"))
      .def("group", &children_handle::group)
      .def("add", &children_handle::add, nb::arg("task"), nb::arg("line"), nb::arg("envelope"))
      .def("keep", &children_handle::keep, nb::arg("key"), nb::arg("value"), "Adds an entry of the parent's steps.")
      .def("finish", &children_handle::finish, nb::arg("key"), nb::arg("value"),
           "Keeps the parent's step and lets the children out. Returns the name of an opening_status, and its detail.");
}

}  // namespace leveret::bindings
