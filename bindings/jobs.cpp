/// The look-up of jobs, and the readers of results and records.
#include <nanobind/stl/map.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/vector.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "codec/result_lines.hpp"
#include "jobs/job_finder.hpp"
#include "jobs/job_history.hpp"
#include "jobs/result_watch.hpp"

namespace leveret::bindings {
namespace {

using core::job_view;

template <std::string job_view::* Member>
nb::str view_text(const job_view& view) {
  return nb::borrow<nb::str>(lossy_text(view.*Member));
}

template <std::string job_view::* Member>
nb::bytes view_bytes(const job_view& view) {
  return bytes_of(view.*Member);
}

void add_view(nb::module_& m) {
  nb::class_<job_view>(m, "JobView", "All that is known of one job: see `src/jobs/job_view.hpp`.")
      .def_prop_ro("id", [](const job_view& view) { return view.id.text(); })
      .def_prop_ro("state", [](const job_view& view) { return core::state_name(view.state); })
      .def_ro("traced", &job_view::traced)
      .def_ro("cut_short", &job_view::cut_short)
      .def_ro("erased", &job_view::erased)
      .def_ro("undoes", &job_view::undoes)
      .def_prop_ro("result", &view_bytes<&job_view::result>)
      .def_prop_ro("reason", &view_text<&job_view::reason>)
      .def_prop_ro("error", &view_text<&job_view::error>)
      .def_ro("attempts", &job_view::attempts)
      .def_prop_ro("line", &view_bytes<&job_view::line>)
      .def_prop_ro("queue", &view_text<&job_view::queue>)
      .def_ro("due", &job_view::due)
      .def_prop_ro("worker", &view_text<&job_view::worker>)
      .def_ro("started", &job_view::started)
      .def_ro("finished", &job_view::finished)
      .def_prop_ro("interrupted", &view_text<&job_view::interrupted>)
      .def_prop_ro("task", &view_text<&job_view::task>)
      .def_ro("reported_start", &job_view::reported_start)
      .def_prop_ro("dead_record", &view_text<&job_view::dead_record>)
      .def_prop_ro("sent_in", &view_text<&job_view::sent_in>)
      .def_prop_ro(
          "held",
          [](const job_view& view) { return view.message && view.message->state == core::message_state::running; })
      .def_prop_ro(
          "message",
          [](const job_view& view) { return view.message ? nb::object(message_to_python(*view.message)) : nb::none(); },
          nb::sig("def message(self, /) -> leveret._structs.BrowsedMessage | None"));
}

job_view look_up(const client_handle& self, const std::string& id, bool quick, bool lines, bool counts, bool starts,
                 bool results, std::vector<std::string> spellings, const nb::object& between_calls) {
  core::job_search how{quick, lines, counts, starts, results, {}, std::move(spellings), {}};
  if (!between_calls.is_none()) {
    how.between_calls = [&between_calls] {
      const nb::gil_scoped_acquire held;
      between_calls();
    };
  }
  return without_gil(self, [&](core::client& c) { return core::look_up_job(c, core::job_id::stored(id), how); });
}

std::vector<std::string_view> job_states(const client_handle& self, const std::vector<std::string>& texts,
                                         std::vector<std::string> messages) {
  std::vector<core::job_id> ids(texts.size());
  std::transform(texts.begin(), texts.end(), ids.begin(), &core::job_id::stored);
  core::job_search how;
  how.messages = std::move(messages);
  std::vector<std::string_view> states;
  for (const job_view& view : without_gil(self, [&](core::client& c) { return core::find_jobs(c, ids, how); })) {
    states.push_back(core::state_name(view.state));
  }
  return states;
}

nb::tuple snapshot(const client_handle& self) {
  core::message_search search;
  search.jobs = {core::kEveryJob};
  search.seek = true;
  const core::found_messages found = without_gil(self, [&](core::client& c) { return c.find_message(search); });
  nb::list messages;
  for (const core::browsed_message& each : found.messages) {
    const char* state = "running";
    if (each.state == core::message_state::ready) state = "queued";
    if (each.state == core::message_state::delayed) state = "scheduled";
    if (each.state == core::message_state::parked) state = "parked";
    messages.append(nb::make_tuple(state, message_to_python(each)));
  }
  return nb::make_tuple(messages, found.more);
}

nb::str last_reply(const client_handle& self, const std::string& message) {
  const auto chunks = without_gil(self, [&](core::client& c) { return c.fetch_results({message}); });
  return nb::borrow<nb::str>(lossy_text(chunks.empty() ? std::string() : chunks.back().reply));
}

std::vector<core::result_chunk> chunks_of(const nb::list& given) {
  std::vector<core::result_chunk> chunks;
  for (const nb::handle each : given) {
    const auto data = nb::cast<nb::bytes>(each[3]);
    chunks.push_back({nb::cast<std::string>(each[0]),
                      {},
                      nb::cast<std::uint32_t>(each[1]),
                      nb::cast<std::uint32_t>(each[2]),
                      std::string(data.c_str(), data.size())});
  }
  return chunks;
}

std::map<std::string, std::string_view> finished_states(const nb::list& chunks) {
  std::map<std::string, core::job_state> latest;
  for (const core::result_chunk& chunk : chunks_of(chunks)) {
    core::read_results(chunk.data, [&](std::uint32_t line, const core::job_result& end) {
      core::job_state& known = latest[core::make_job_id(chunk.id, line)];
      if (core::replaces_result(end.state, known)) known = end.state;
    });
  }
  std::map<std::string, std::string_view> finished;
  for (const auto& [id, state] : latest) {
    if (core::is_finished(state)) finished[id] = core::state_name(state);
  }
  return finished;
}

list_of<tuple_of<nb::str, int, nb::bytes, job_view>> recorded_jobs(const client_handle& self,
                                                                   const std::vector<std::string>& messages) {
  std::vector<std::string> ids = messages;
  for (const std::string& message : messages) ids.push_back(core::record_id(message));
  nb::list out;
  for (const auto& [message, stored] :
       core::by_message(without_gil(self, [&](core::client& c) { return c.fetch_results(ids); }))) {
    nb::list records;
    for (const core::result_chunk& record : stored.records) records.append(bytes_of(record.data));
    const nb::object name = lossy_text(message);
    for (auto& [line, job] : core::read_histories(message, stored, core::recorded_lines(stored))) {
      if (!core::is_finished(job.view.state) || job.view.finished == 0) continue;
      out.append(nb::make_tuple(name, line, records[job.record], std::move(job.view)));
    }
  }
  return out;
}

void add_watch(nb::module_& m) {
  using core::result_watch;
  m.attr("first_look") = std::chrono::duration<double>(result_watch::kFirstLook).count();
  nb::class_<result_watch>(m, "ResultWatch",
                           "Ends a wait for a result that will never come: see `src/jobs/result_watch.hpp`.")
      .def(
          "__init__",
          [](result_watch* self, const std::string& id, std::string named, bool was_sent) {
            new (self) result_watch(core::job_id::stored(id), std::move(named), was_sent);
          },
          nb::arg("id"), nb::arg("named"), nb::arg("was_sent"))
      .def_prop_ro("seconds_to_look",
                   [](const result_watch& self) {
                     return std::chrono::duration<double>(self.next_look() - result_watch::clock::now()).count();
                   })
      .def("take_turn", &result_watch::take_turn)
      .def(
          "look",
          [](result_watch& self, const client_handle& client) {
            return without_gil(client, [&self](core::client& c) { return self.look(c); });
          },
          nb::arg("client"));
}

}  // namespace

void init_jobs(nb::module_& m) {
  add_view(m);
  add_watch(m);
  m.def("finished_states", &finished_states, nb::arg("chunks"),
        nb::sig("def finished_states(chunks: list[tuple[str, int, int, bytes]]) -> dict[str, str]"),
        "How the jobs in chunks of results have finished, by their ids.");
  nb::borrow<nb::class_<client_handle>>(m.attr("Client"))
      .def("look_up", &look_up, nb::arg("id"), nb::kw_only(), nb::arg("quick") = false, nb::arg("lines") = false,
           nb::arg("counts") = false, nb::arg("starts") = true, nb::arg("results") = true,
           nb::arg("spellings") = std::vector<std::string>(), nb::arg("between_calls") = nb::none(),
           nb::sig("def look_up(self, id: str, *, quick: bool = False, lines: bool = False, counts: bool = False, "
                   "starts: bool = True, results: bool = True, spellings: collections.abc.Sequence[str] = (), "
                   "between_calls: collections.abc.Callable[[], object] | None = None) -> JobView"),
           "Finds a job by its id as the broker has it: see `src/jobs/job_finder.hpp`.")
      .def("job_states", &job_states, nb::arg("ids"), nb::arg("messages") = std::vector<std::string>(),
           "The states of many jobs, in as many calls as for one. `messages`: those in which the caller has seen them.")
      .def("snapshot", &snapshot,
           nb::sig("def snapshot(self) -> tuple[list[tuple[str, leveret._structs.BrowsedMessage]], bool]"),
           "The messages of all queues at one moment with their states, and whether it has left out some: see "
           "`message_search::seek`.")
      .def("last_reply", &last_reply, nb::arg("message"), "The reply address of a message's last stored results.")
      .def("recorded_jobs", &recorded_jobs, nb::arg("messages"),
           "[(first message, line, the record that has the line, job)…] of finished jobs that have records.")
      .def(
          "why_no_result",
          [](const client_handle& self, const job_view& job, const std::string& task, const std::string& queue) {
            return without_gil(self, [&](core::client& c) { return core::why_no_result(c, job, task, queue); });
          },
          nb::arg("job"), nb::arg("task"), nb::arg("queue"), "The end of the text of a timeout.");
}

}  // namespace leveret::bindings
