/// The sending side of the core (client.hpp) for Python. Converts values, and never keeps the GIL while it waits.
#include "sending/client.hpp"

#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/string_view.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include <algorithm>
#include <chrono>
#include <exception>
#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "codec/text_buffer.hpp"
#include "gil.hpp"
#include "send_many.hpp"
#include "sent_queue.hpp"
#include "signature.hpp"

namespace leveret::bindings {
namespace {

nb::list chunks_to_python(const std::vector<core::result_chunk>& chunks) {
  nb::list out;
  for (const core::result_chunk& chunk : chunks) {
    out.append(nb::make_tuple(lossy_text(chunk.id), chunk.first_line, chunk.last_line,
                              nb::bytes(chunk.data.data(), chunk.data.size())));
  }
  return out;
}

/// Jobs with results share a message only if they come from the same writer, because the sender has a record for each
/// writer.
std::string group_of(const line_writer& writer, bool want_results) {
  return want_results ? std::to_string(reinterpret_cast<std::uintptr_t>(&writer)) : std::string();
}

/// Returns (message id, line, jobs in the message). 0 jobs: nothing was stored, and this is the place of the earlier
/// job.
nb::tuple send(const client_handle& self, const line_writer& writer, const nb::tuple& args, const nb::dict& kwargs,
               std::string queue, std::int64_t delay_ms, bool want_results, const wanted_claim& once,
               std::uint32_t shards, std::string_view fields, std::string_view chosen_id) {
  core::text_buffer line;
  if (!writer.write(line, args.ptr(), kwargs.ptr(), fields)) throw nb::python_error();
  const std::shared_ptr<core::client> client = self.get();
  core::envelope e = make_envelope(std::move(queue), delay_ms, want_results, shards, once);
  writer.address(e);
  e.chosen_id = chosen_id;
  core::sent_job sent;
  {
    const gil_released released;
    sent = client->send(e, group_of(writer, want_results), line.view());
  }
  const core::published at = place_of(sent);
  return nb::make_tuple(lossy_text(at.id), line_of(sent), at.jobs);
}

/// As `send`, for a line that was already checked.
nb::tuple send_line(const client_handle& self, const nb::bytes& line, const std::string& queue, std::int64_t delay_ms,
                    bool want_results, const wanted_claim& once, std::uint32_t shards) {
  const std::shared_ptr<core::client> client = self.get();
  const core::envelope e = make_envelope(queue, delay_ms, want_results, shards, once);
  const std::string_view text(line.c_str(), line.size());
  core::sent_job sent;
  {
    const gil_released released;
    sent = client->send(e, {}, text);
  }
  const core::published at = place_of(sent);
  return nb::make_tuple(lossy_text(at.id), sent.line, at.jobs);
}

void send_soon(const client_handle& self, const line_writer& writer, const nb::tuple& args, const nb::dict& kwargs,
               std::string queue, std::int64_t delay_ms, bool want_results, const sent_queue& into,
               std::uint64_t ticket, const wanted_claim& once, std::uint32_t shards, std::string_view fields,
               std::string_view chosen_id) {
  core::text_buffer line;
  if (!writer.write(line, args.ptr(), kwargs.ptr(), fields)) throw nb::python_error();
  core::envelope e = make_envelope(std::move(queue), delay_ms, want_results, shards, once);
  writer.address(e);
  e.chosen_id = chosen_id;
  self.get()->send_soon(e, group_of(writer, want_results), line.view(),
                        [to = into.shared(), ticket](core::sent_job job, std::exception_ptr failed) {
                          to->put({ticket, std::move(job), std::move(failed)});
                        });
}

/// As `send_soon`, for the checked lines of some jobs, which get their own message with the id `id` (empty: a new id).
/// `ended` and `max_crashes` are the same as in the envelope.
void send_line_soon(const client_handle& self, const nb::bytes& line, std::string queue, std::int64_t delay_ms,
                    bool want_results, const sent_queue& into, std::uint64_t ticket, const wanted_claim& once,
                    std::uint32_t shards, std::string id, std::string ended, std::uint32_t max_crashes,
                    std::string_view chosen_id, std::uint32_t jobs) {
  core::envelope e = make_envelope(std::move(queue), delay_ms, want_results, shards, once);
  e.jobs = jobs;
  e.id = std::move(id);
  e.ended = std::move(ended);
  e.max_crashes = max_crashes;
  e.chosen_id = chosen_id;
  self.get()->send_soon(e, {}, std::string_view(line.c_str(), line.size()),
                        [to = into.shared(), ticket](core::sent_job job, std::exception_ptr failed) {
                          to->put({ticket, std::move(job), std::move(failed)});
                        });
}

nb::list take_results(const client_handle& self, const std::vector<std::string>& ids, std::optional<double> seconds) {
  using clock = core::client::clock;
  const std::shared_ptr<core::client> client = self.get();
  const auto now = clock::now();
  // About 30 years mean "forever", because a time point must not overflow.
  const auto wait = std::chrono::duration<double>(seconds ? std::min(std::max(*seconds, 0.0), 1e9) : 1e9);
  const auto deadline = now + std::chrono::duration_cast<clock::duration>(wait);
  for (;;) {
    std::vector<core::result_chunk> chunks;
    {
      const gil_released released;
      chunks = client->take_results(ids, std::min(deadline, clock::now() + kSignalSlice));
    }
    if (!chunks.empty() || clock::now() >= deadline) return chunks_to_python(chunks);
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
  }
}

nb::dict stats_to_python(const core::queue_stats& stats) {
  nb::dict out;
  out["queue"] = lossy_text(stats.queue);
  out["ready"] = stats.ready;
  out["ready_jobs"] = stats.ready_jobs;
  out["delayed"] = stats.delayed;
  out["parked"] = stats.parked;
  out["running"] = stats.running;
  out["dead"] = stats.dead;
  out["consumers"] = stats.consumers;
  out["approximate"] = stats.approximate;
  out["delayed_jobs"] = stats.delayed_jobs;
  out["held_jobs"] = stats.held_jobs;
  return out;
}

core::message_state state_of(const std::string& name) {
  if (name == "ready") return core::message_state::ready;
  if (name == "delayed") return core::message_state::delayed;
  if (name == "running") return core::message_state::running;
  if (name == "parked") return core::message_state::parked;
  throw std::invalid_argument("there is no state " + name + " of messages: ready, delayed, running or parked");
}

/// Frees each record as soon as Python has it, because a page may be a whole dead queue.
nb::list take_records(core::browse_page& page) {
  nb::list entries;
  for (core::browse_entry& entry : page.entries) {
    const std::string record = std::move(entry.record);
    entries.append(nb::make_tuple(lossy_text(entry.cursor), lossy_text(record)));
  }
  return entries;
}

}  // namespace

nb::dict message_to_python(const core::browsed_message& entry) {
  nb::dict one;
  one["cursor"] = lossy_text(entry.cursor);
  one["id"] = lossy_text(entry.msg.id);
  one["jobs"] = entry.msg.jobs;
  one["due"] = entry.msg.due;
  nb::dict headers;
  for (const core::header& h : entry.msg.headers) headers[lossy_text(h.name)] = lossy_text(h.value);
  one["headers"] = headers;
  one["queue"] = lossy_text(entry.msg.queue);
  one["gate"] = lossy_text(entry.until.gate);
  one["gate_key"] = lossy_text(entry.until.from);
  one["reply"] = lossy_text(entry.msg.reply);
  one["jobs_before"] = entry.jobs_before;
  one["more_before"] = entry.more_before;
  one["holder"] = entry.holder;
  one["holder_name"] = entry.holder_name;
  one["holder_gone"] = entry.holder_gone;
  one["data"] = nb::bytes(entry.msg.data.data(), entry.msg.data.size());
  return one;
}

void init_client(nb::module_& m) {
  nb::class_<client_handle> client(m, "Client",
                                   "A connection to a broker. Thread-safe; no call holds the GIL while it waits.");
  init_transaction(m, client);
  init_gates(m, client);
  init_ending(client);
  client
      .def(nb::init<const std::string&, double, std::size_t, double, bool, std::optional<std::int64_t>>(),
           nb::arg("url"), nb::arg("publish_deadline"), nb::arg("batch_bytes"), nb::arg("linger") = 0.0,
           nb::arg("record") = false, nb::arg("keep_finished") = nb::none())
      .def("take_recorded", &client_handle::take_recorded,
           nb::sig("def take_recorded(self) -> list[tuple[str, str, int, bytes]]"),
           "Returns (message id, queue, delay in ms, lines) for each message since the last call, if the client "
           "records them.")
      .def("send", &send, nb::arg("writer"), nb::arg("args"), nb::arg("kwargs"), nb::arg("queue"), nb::arg("delay_ms"),
           nb::arg("want_results"), nb::arg("once") = nb::none(), nb::arg("shards") = 1, nb::arg("fields") = "",
           nb::arg("chosen_id") = "",
           nb::sig("def send(self, writer: LineWriter, args: tuple[typing.Any, ...], kwargs: dict[str, typing.Any], "
                   "queue: str, delay_ms: int, want_results: bool, once: tuple[str, int, int] | None = None, "
                   "shards: int = 1, fields: str = \"\", chosen_id: str = \"\") -> tuple[str, int, int]"),
           "Publishes a job, and waits until it is stored. Returns its message's id, its line, and the number of jobs "
           "in the message. `once` is the idempotency key, how long it is held (0: for the window, 1: until the start, "
           "2: until the end), and the window in ms. If another job has the key, returns that job, with 0 as the "
           "number of jobs and a negative line. `fields` is as in LineWriter.line. `chosen_id` is the application's "
           "name for the job; the "
           "line has its chosen_job_id.")
      .def("send_line", &send_line, nb::arg("line"), nb::arg("queue"), nb::arg("delay_ms"), nb::arg("want_results"),
           nb::arg("once"), nb::arg("shards") = 1,
           nb::sig("def send_line(self, line: bytes, queue: str, delay_ms: int, want_results: bool, once: tuple[str, "
                   "int, int] | None, shards: int = 1) -> tuple[str, int, int]"),
           "As `send`, for the checked line of a job, ended by a newline.")
      .def("send_soon", &send_soon, nb::arg("writer"), nb::arg("args"), nb::arg("kwargs"), nb::arg("queue"),
           nb::arg("delay_ms"), nb::arg("want_results"), nb::arg("into"), nb::arg("ticket"),
           nb::arg("once") = nb::none(), nb::arg("shards") = 1, nb::arg("fields") = "", nb::arg("chosen_id") = "",
           nb::sig("def send_soon(self, writer: LineWriter, args: tuple[typing.Any, ...], "
                   "kwargs: dict[str, typing.Any], queue: str, delay_ms: int, want_results: bool, into: SentQueue, "
                   "ticket: int, once: tuple[str, int, int] | None = None, shards: int = 1, fields: str = \"\", "
                   "chosen_id: str = \"\") -> None"),
           "As `send`, but does not wait. The outcome is added to `into`.")
      .def("send_line_soon", &send_line_soon, nb::arg("line"), nb::arg("queue"), nb::arg("delay_ms"),
           nb::arg("want_results"), nb::arg("into"), nb::arg("ticket"), nb::arg("once") = nb::none(),
           nb::arg("shards") = 1, nb::arg("id") = "", nb::arg("ended") = "", nb::arg("max_crashes") = 0,
           nb::arg("chosen_id") = "", nb::arg("jobs") = 1,
           nb::sig(
               "def send_line_soon(self, line: bytes, queue: str, delay_ms: int, want_results: bool, into: SentQueue, "
               "ticket: int, once: tuple[str, int, int] | None = None, shards: int = 1, id: str = \"\", "
               "ended: str = \"\", max_crashes: int = 0, chosen_id: str = \"\", jobs: int = 1) -> None"),
           "As `send_soon`, for `jobs` checked lines that each end with a newline. They get a message of their own "
           "with this id. `ended` and `max_crashes` are as in LineWriter.")
      .def(
          "send_many",
          [](const client_handle& self, const line_writer& writer, const nb::object& jobs, const nb::object& args_type,
             const nb::object& sender, const std::string& queue, std::int64_t delay_ms, bool want_results,
             std::uint32_t shards) {
            core::envelope e = make_envelope(queue, delay_ms, want_results, shards);
            writer.address(e);
            return send_many(self.get(), writer, jobs, args_type, sender, e);
          },
          nb::arg("writer"), nb::arg("jobs"), nb::arg("args_type"), nb::arg("sender"), nb::arg("queue"),
          nb::arg("delay_ms"), nb::arg("want_results"), nb::arg("shards") = 1,
          nb::sig("def send_many(self, writer: LineWriter, jobs: object, args_type: type, sender: object, queue: str, "
                  "delay_ms: int, "
                  "want_results: bool, shards: int = 1) -> "
                  "tuple[list[tuple[str, int]], Exception | None, BaseException | None]"),
          "Publishes jobs. Returns the accepted messages, the error of publishing, and the exception that the iterable "
          "or an argument raised.")
      .def(
          "send_many_keyed",
          [](const client_handle& self, const line_writer& writer, const nb::object& jobs, const nb::object& args_type,
             const nb::object& sender, const nb::object& key, const std::string& queue, std::int64_t delay_ms,
             bool want_results) {
            core::envelope e = make_envelope(queue, delay_ms, want_results, 1);
            writer.address(e);
            return send_many_keyed(self.get(), writer, jobs, args_type, sender, key, e);
          },
          nb::arg("writer"), nb::arg("jobs"), nb::arg("args_type"), nb::arg("sender"), nb::arg("key"), nb::arg("queue"),
          nb::arg("delay_ms"), nb::arg("want_results"),
          nb::sig("def send_many_keyed(self, writer: LineWriter, jobs: object, args_type: type, sender: object, "
                  "key: collections.abc.Callable[[tuple[typing.Any, ...], dict[str, typing.Any]], str], queue: str, "
                  "delay_ms: int, want_results: bool) -> tuple[list[tuple[str, int]], bytes, Exception | None, "
                  "BaseException | None, int]"),
          "As `send_many`, for jobs with ordering keys. Returns the messages; two u32 for each job, its message's "
          "index and its line; the error of publishing; the exception that the iterable, a key or an argument raised; "
          "and how many jobs were accepted behind the first one that was not.")
      .def(
          "send_blocks",
          [](const client_handle& self, const nb::object& blocks, const std::string& queue, std::int64_t delay_ms,
             bool want_results, std::uint32_t shards) {
            return send_blocks(self.get(), blocks, make_envelope(queue, delay_ms, want_results, shards));
          },
          nb::arg("blocks"), nb::arg("queue"), nb::arg("delay_ms"), nb::arg("want_results"), nb::arg("shards") = 1,
          nb::sig(
              "def send_blocks(self, blocks: collections.abc.Iterable[tuple[bytes, int]], queue: str, delay_ms: int, "
              "want_results: bool, shards: int = 1) -> tuple[list[tuple[str, int]], Exception | None]"),
          "Publishes blocks of checked lines, each line ended by a newline, with their number.")
      .def("take_results", &take_results, nb::arg("ids"), nb::arg("seconds"),
           nb::sig("def take_results(self, ids: collections.abc.Sequence[str], seconds: float | None) -> "
                   "list[tuple[str, int, int, bytes]]"),
           "Returns (message id, first line, last line, lines) for each chunk that has arrived. Waits up to `seconds` "
           "for the first one, or forever with None.")
      .def(
          "forget_results",
          [](const client_handle& self, const std::vector<std::string>& ids) {
            without_gil(self, [&](core::client& c) {
              c.forget_results(ids);
              return 0;
            });
          },
          nb::arg("ids"))
      .def(
          "fetch_results",
          [](const client_handle& self, const std::vector<std::string>& ids) {
            return chunks_to_python(without_gil(self, [&](core::client& c) { return c.fetch_results(ids); }));
          },
          nb::arg("ids"),
          nb::sig("def fetch_results(self, ids: collections.abc.Sequence[str]) -> list[tuple[str, int, int, bytes]]"))
      .def(
          "keep_record",
          [](const client_handle& self, const std::string& message, std::uint32_t line, const nb::bytes& data) {
            core::result_chunk record = core::record_chunk(message, line, line, std::string(data.c_str(), data.size()));
            without_gil(self, [&](core::client& c) {
              c.keep_record(std::move(record));
              return 0;
            });
          },
          nb::arg("message"), nb::arg("line"), nb::arg("data"),
          "Stores a record of the job with this first message and line.")
      .def(
          "is_id_held",
          [](const client_handle& self, const std::string& id) {
            return without_gil(self, [&](core::client& c) { return c.is_id_held(id); });
          },
          nb::arg("id"), "Whether an unfinished job has this chosen id. None if the broker cannot tell.")
      .def(
          "declare",
          [](const client_handle& self, const std::string& queue) {
            without_gil(self, [&](core::client& c) {
              c.declare(queue);
              return 0;
            });
          },
          nb::arg("queue"))
      .def(
          "stats",
          [](const client_handle& self, const std::string& queue, bool counts) {
            const auto ask = [&](core::client& c) { return counts ? c.stats(queue) : c.glance(queue); };
            nb::list out;
            for (const core::queue_stats& stats : without_gil(self, ask)) out.append(stats_to_python(stats));
            return out;
          },
          nb::arg("queue"), nb::arg("counts") = true,
          nb::sig("def stats(self, queue: str, counts: bool = True) -> list[dict[str, typing.Any]]"))
      .def(
          "dead",
          [](const client_handle& self, const std::string& queue, const std::string& cursor, std::size_t limit) {
            core::browse_page page = without_gil(self, [&](core::client& c) { return c.dead(queue, cursor, limit); });
            return nb::make_tuple(take_records(page), page.more);
          },
          nb::arg("queue"), nb::arg("cursor"), nb::arg("limit"),
          nb::sig("def dead(self, queue: str, cursor: str, limit: int) -> tuple[list[tuple[str, str]], bool]"),
          "([(cursor, dead record as JSON)…], whether there are more)")
      .def(
          "find_dead",
          [](const client_handle& self, const std::string& queue, const std::vector<std::string>& ids,
             std::size_t enough) {
            core::browse_page page =
                without_gil(self, [&](core::client& c) { return c.find_dead(queue, ids, enough); });
            return take_records(page);
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("enough"),
          nb::sig("def find_dead(self, queue: str, ids: collections.abc.Sequence[str], enough: int) -> "
                  "list[tuple[str, str]]"),
          "[(cursor, dead record as JSON)…] of the jobs with these ids. It may stop after `enough` different ids.")
      .def(
          "purge",
          [](const client_handle& self, const std::string& queue) {
            return without_gil(self, [&](core::client& c) { return c.purge(queue); });
          },
          nb::arg("queue"))
      .def(
          "check_access",
          [](const client_handle& self, const std::string& queue) {
            without_gil(self, [&](core::client& c) { c.check_access(queue); });
          },
          nb::arg("queue"))
      .def(
          "browse",
          [](const client_handle& self, const std::string& queue, const std::string& state, const std::string& id,
             const std::string& cursor, std::size_t limit, bool counts) {
            core::browse_query query{queue, state_of(state), id, cursor, limit, counts};
            const core::message_page page = without_gil(self, [&](core::client& c) { return c.browse(query); });
            nb::list entries;
            for (const core::browsed_message& entry : page.entries) entries.append(message_to_python(entry));
            return nb::make_tuple(entries, page.more);
          },
          nb::arg("queue"), nb::arg("state"), nb::arg("id"), nb::arg("cursor"), nb::arg("limit"),
          nb::arg("counts") = true,
          nb::sig("def browse(self, queue: str, state: str, id: str, cursor: str, limit: int, counts: bool = True) -> "
                  "tuple[list[dict[str, typing.Any]], bool]"),
          "Messages that are `ready`, `delayed`, `running` or `parked`, and whether there are more. Without `counts`, "
          "`jobs_before` may be missing.")
      .def(
          "end_delay",
          [](const client_handle& self, const std::string& queue, const std::string& message) {
            return without_gil(self, [&](core::client& c) { return c.end_delay(queue, message); });
          },
          nb::arg("queue"), nb::arg("message"), nb::sig("def end_delay(self, queue: str, message: str) -> bool"),
          "Makes a delayed message ready now. Returns false if the queue has no such delayed message.")
      .def(
          "progress",
          [](const client_handle& self, const std::string& id) {
            return without_gil(self, [&](core::client& c) { return c.progress(id); });
          },
          nb::arg("id"), "The latest progress of a job as JSON; empty: none is known.")
      .def(
          "known",
          [](const client_handle& self, const std::string& kind, const std::string& id) {
            nb::list out;
            for (const core::report& r : without_gil(self, [&](core::client& c) { return c.known(kind, id); })) {
              out.append(nb::make_tuple(lossy_text(r.id), r.time, lossy_text(r.body)));
            }
            return out;
          },
          nb::arg("kind"), nb::arg("id"), nb::sig("def known(self, kind: str, id: str) -> list[tuple[str, int, str]]"),
          "Returns (id, time in milliseconds since 1970, JSON) for each report.")
      .def(
          "set_facts",
          [](const client_handle& self, const std::vector<std::pair<std::string, std::optional<nb::bytes>>>& changes) {
            std::vector<core::fact> facts;
            facts.reserve(changes.size());
            for (const auto& [name, value] : changes) {
              core::fact& f = facts.emplace_back();
              f.name = name;
              if (value) f.value.emplace(value->c_str(), value->size());
            }
            without_gil(self, [&](core::client& c) { c.set_facts(std::move(facts)); });
          },
          nb::arg("changes"),
          nb::sig("def set_facts(self, changes: collections.abc.Sequence[tuple[str, bytes | None]]) -> None"),
          "Sets facts, or removes those whose value is None: all of them or none.")
      .def(
          "facts",
          [](const client_handle& self, std::int64_t after) {
            const core::changed_facts changed = without_gil(self, [&](core::client& c) { return c.facts(after); });
            nb::list facts;
            for (const core::fact& f : changed.facts) {
              nb::object value = nb::none();
              if (f.value) value = nb::bytes(f.value->data(), f.value->size());
              facts.append(nb::make_tuple(lossy_text(f.name), value, f.revision));
            }
            return nb::make_tuple(changed.revision, changed.all, facts);
          },
          nb::arg("after"),
          nb::sig("def facts(self, after: int) -> tuple[int, bool, list[tuple[str, bytes | None, int]]]"),
          "Returns the newest revision, whether the list has all facts, and (name, value, revision) for each fact that "
          "changed after the given revision. The value of a removed fact is None.")
      .def(
          "lead",
          [](const client_handle& self, const std::string& role) {
            return without_gil(self, [&](core::client& c) { return c.lead(role); });
          },
          nb::arg("role"),
          "Returns whether this connection is the leader for a role. Each role has one leader on a broker. Call it "
          "about once a second to stay the leader.")
      .def(
          "stop_leading",
          [](const client_handle& self, const std::string& role) {
            without_gil(self, [&](core::client& c) { c.stop_leading(role); });
          },
          nb::arg("role"), "Lets another connection become the leader immediately.")
      .def("where", [](const client_handle& self) { return self.get()->where(); })
      .def(
          "health",
          [](const client_handle& self) {
            const core::health health = self.get()->how_it_is();
            constexpr const char* kNames[] = {"connected", "connecting", "blocked", "failed", "closed"};
            return nb::make_tuple(kNames[static_cast<int>(health.state)], lossy_text(health.detail));
          },
          nb::sig("def health(self) -> tuple[str, str]"))
      .def(
          "capabilities",
          [](const client_handle& self) {
            const core::capabilities can = self.get()->get_capabilities();
            nb::dict out;
            out["delivery_count"] = can.delivery_count;
            out["fetch"] = can.fetch;
            out["list_queues"] = can.list_queues;
            out["browse_live"] = can.browse_live;
            out["job_reports"] = can.job_reports;
            out["exactly_one_end"] = can.exactly_one_end;
            out["claims"] = can.claims;
            out["facts"] = can.facts;
            out["transactions"] = can.transactions;
            out["gates"] = can.gates;
            out["records"] = can.records;
            return out;
          },
          nb::sig("def capabilities(self) -> dict[str, bool]"))
      .def("close", &client_handle::close, nb::arg("grace"))
      .def("abandon", &client_handle::abandon, "After fork, in the child: never touch the parent's connection again.");
}

}  // namespace leveret::bindings
