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
#include "gates/turns.hpp"
#include "gil.hpp"
#include "handlers/limit_key.hpp"
#include "sent_queue.hpp"
#include "signature.hpp"

namespace leveret::bindings {
namespace {

using python_chunks = list_of<tuple_of<nb::str, int, int, nb::bytes>>;
using python_dead_jobs = list_of<tuple_of<nb::str, nb::str>>;

python_chunks chunks_to_python(const std::vector<core::result_chunk>& chunks) {
  nb::list out;
  for (const core::result_chunk& chunk : chunks) {
    out.append(nb::make_tuple(lossy_text(chunk.id), chunk.first_line, chunk.last_line, bytes_of(chunk.data)));
  }
  return out;
}

/// Jobs with results share a message only if they come from the same writer, because the sender has an `Outcomes` for
/// each writer.
std::string group_of(const line_writer& writer, bool want_results) {
  return want_results ? std::to_string(reinterpret_cast<std::uintptr_t>(&writer)) : std::string();
}

using python_claim = std::optional<std::tuple<std::string, int, std::int64_t>>;

void make_envelope(timed_envelope* self, std::string queue, std::int64_t delay_ms, std::optional<core::unix_ms> at_ms,
                   bool want_results, std::uint32_t shards, const python_claim& claim, std::string ended,
                   std::uint32_t max_crashes, std::string chosen_id, std::string message_id,
                   std::string_view strict_key, bool id_is_label) {
  new (self) timed_envelope{{std::move(queue)}, {delay_ms, at_ms.value_or(0)}};
  self->to.want_results = want_results;
  self->to.shards = shards;
  self->to.ended = std::move(ended);
  self->to.max_crashes = max_crashes;
  self->to.chosen_id = std::move(chosen_id);
  self->to.id_is_label = id_is_label;
  self->to.id = std::move(message_id);
  if (!strict_key.empty()) self->to.turn = core::turn_gate(self->to.queue, core::key_text_of_string(strict_key));
  if (!claim) return;
  const auto& [key, until, window_ms] = *claim;
  const bool replaces = until == 3;  // see leveret._options.idempotency.Claim
  self->to.once = {key, replaces ? core::held_until::start : static_cast<core::held_until>(until),
                   std::chrono::milliseconds(window_ms), replaces};
}

bool can_share_message(const timed_envelope& a, const timed_envelope& b) {
  const auto is_alone = [](const core::envelope& e) {
    return !e.once.key.empty() || !e.chosen_id.empty() || e.max_crashes == 1 || !e.turn.empty();
  };
  const auto common = [](const core::envelope& e) {
    return std::tie(e.queue, e.want_results, e.shards, e.ended, e.max_crashes, e.id);
  };
  return !is_alone(a.to) && !is_alone(b.to) && a.start == b.start && common(a.to) == common(b.to);
}

using python_place = tuple_of<nb::str, int, int>;

core::sent_job send_with_waiter(const client_handle& self, const timed_envelope& e, std::string_view group,
                                std::string_view line) {
  const auto sent = std::make_shared<core::sent_job>();
  self.wait_for([sent, client = self.get(), to = e.now(), group = std::string(group), line = std::string(line)] {
    *sent = client->send(to, group, line);
  });
  return std::move(*sent);
}

void run_signal_handlers() {
  with_gil([] {
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
  });
}

python_place send_and_wait(const client_handle& self, const timed_envelope& e, std::string_view group,
                           std::string_view line) {
  try {
    const core::sent_job sent =
        self.has_waiter()
            ? send_with_waiter(self, e, group, line)
            : without_gil(self, [&](core::client& c) { return c.send(e.now(), group, line, run_signal_handlers); });
    const core::published at = place_of(sent);
    return nb::make_tuple(lossy_text(at.id), line_of(sent), at.jobs);
  } catch (const error&) {
    // Python runs no handler while an exception leaves its frames, so Ctrl-C would miss the caller's `except`.
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
    throw;
  }
}

python_place send(const client_handle& self, const line_writer& writer, const any_tuple& args, const any_dict& kwargs,
                  const timed_envelope& e, nb::handle fields) {
  core::text_buffer line;
  if (!writer.write(line, args.ptr(), kwargs.ptr(), fields.ptr())) throw nb::python_error();
  return send_and_wait(self, e, group_of(writer, e.to.want_results), line.view());
}

python_place send_line(const client_handle& self, const nb::bytes& line, const timed_envelope& e) {
  return send_and_wait(self, e, {}, bytes_view(line));
}

auto answer_to(const sent_queue& into, std::uint64_t ticket) {
  return [to = into.shared(), ticket](core::sent_job job, std::exception_ptr failed) {
    to->put({ticket, std::move(job), std::move(failed)});
  };
}

void send_soon(const client_handle& self, const line_writer& writer, const any_tuple& args, const any_dict& kwargs,
               const timed_envelope& e, nb::handle fields, const sent_queue& into, std::uint64_t ticket) {
  core::text_buffer line;
  if (!writer.write(line, args.ptr(), kwargs.ptr(), fields.ptr())) throw nb::python_error();
  self.get()->send_soon(e.now(), group_of(writer, e.to.want_results), line.view(), answer_to(into, ticket));
}

void send_line_soon(const client_handle& self, const nb::bytes& lines, const timed_envelope& e, const sent_queue& into,
                    std::uint64_t ticket, std::uint32_t jobs) {
  core::envelope to = e.now();
  to.jobs = jobs;
  self.get()->send_soon(to, {}, bytes_view(lines), answer_to(into, ticket));
}

python_chunks take_results(const client_handle& self, const std::vector<std::string>& ids,
                           std::optional<double> seconds) {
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
python_dead_jobs take_dead_records(core::browse_page& page) {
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
  const core::signal_wait* const keys = entry.until.signal();
  const core::permit_wait* const permit = entry.until.permit();
  one["gate_key"] = lossy_text(keys == nullptr ? std::string() : keys->from);
  one["cost"] = permit == nullptr ? 1 : permit->cost;
  one["reply"] = lossy_text(entry.msg.reply);
  one["jobs_before"] = entry.jobs_before;
  one["cost_before"] = entry.cost_before;
  one["more_before"] = entry.more_before;
  one["holder"] = entry.holder;
  one["holder_name"] = entry.holder_name;
  one["holder_gone"] = entry.holder_gone;
  one["data"] = nb::bytes(entry.msg.data.data(), entry.msg.data.size());
  return one;
}

void init_client(nb::module_& m) {
  nb::class_<timed_envelope>(m, "Envelope", "Where and when jobs are sent: see `src/sending/coalescer.hpp`.")
      .def("__init__", &make_envelope, nb::arg("queue"), nb::kw_only(), nb::arg("delay_ms") = 0,
           nb::arg("at_ms") = nb::none(), nb::arg("want_results") = true, nb::arg("shards") = 1,
           nb::arg("claim") = nb::none(), nb::arg("ended") = "", nb::arg("max_crashes") = 0, nb::arg("chosen_id") = "",
           nb::arg("message_id") = "", nb::arg("strict_key") = "", nb::arg("id_is_label") = false)
      .def_prop_ro("queue", [](const timed_envelope& self) { return self.to.queue; })
      .def_prop_ro("chosen_id", [](const timed_envelope& self) { return self.to.chosen_id; })
      .def("can_share_message", &can_share_message, nb::arg("other"));
  nb::class_<client_handle> client(m, "Client", nb::is_weak_referenceable(),
                                   "A connection to a broker. Thread-safe; no call holds the GIL while it waits.");
  init_transaction(m, client);
  init_send_many(client);
  init_gates(m, client);
  init_ending(m, client);
  client
      .def(nb::init<const std::string&, double, std::size_t, double, bool, std::optional<std::int64_t>>(),
           nb::arg("url"), nb::arg("publish_deadline"), nb::arg("batch_bytes"), nb::arg("linger") = 0.0,
           nb::arg("capture") = false, nb::arg("keep_finished") = nb::none())
      .def("set_waiter", &client_handle::set_waiter, nb::arg("waiter"),
           "Sends give each function that waits to `waiter`, which calls it once, on any thread. They still read their "
           "arguments on the caller's thread.")
      .def("take_captured", &client_handle::take_captured,
           "Returns (message id, queue, delay in ms, lines) for each message since the last call, if the client "
           "captures them.")
      .def("send", &send, nb::arg("writer"), nb::arg("args"), nb::arg("kwargs"), nb::arg("envelope"),
           nb::arg("fields") = nb::none(),
           "Publishes a job, and waits until it is stored. Returns its message's id, its line, and the number of jobs "
           "in the message. If another job has the key, returns that job, with 0 as the number of jobs and a negative "
           "line. `fields` is as in LineWriter.line.")
      .def("send_line", &send_line, nb::arg("line"), nb::arg("envelope"),
           "As `send`, for the checked line of a job, ended by a newline.")
      .def("send_soon", &send_soon, nb::arg("writer"), nb::arg("args"), nb::arg("kwargs"), nb::arg("envelope"),
           nb::arg("fields").none(), nb::arg("into"), nb::arg("ticket"),
           "As `send`, but does not wait. The outcome is added to `into`.")
      .def("send_line_soon", &send_line_soon, nb::arg("lines"), nb::arg("envelope"), nb::arg("into"), nb::arg("ticket"),
           nb::arg("jobs") = 1, "As `send_soon`, for `jobs` checked lines that each end with a newline.")
      .def("take_results", &take_results, nb::arg("ids"), nb::arg("seconds"),
           "Returns (message id, first line, last line, lines) for each chunk that has arrived. Waits up to `seconds` "
           "for the first one, or forever with None.")
      .def(
          "forget_results",
          [](const client_handle& self, const std::vector<std::string>& ids) {
            if (self.is_abandoned() || Py_IsInitialized() == 0) return;
            without_gil(self, [&](core::client& c) { c.forget_results(ids); });
          },
          nb::arg("ids"), "For finalizers too: does nothing after a fork, or while the interpreter shuts down.")
      .def(
          "fetch_results",
          [](const client_handle& self, const std::vector<std::string>& ids) {
            return chunks_to_python(without_gil(self, [&](core::client& c) { return c.fetch_results(ids); }));
          },
          nb::arg("ids"))
      .def(
          "keep_record",
          [](const client_handle& self, const std::string& message, std::uint32_t line, const nb::bytes& data) {
            core::result_chunk record = core::record_chunk(message, line, line, std::string(data.c_str(), data.size()));
            without_gil(self, [&](core::client& c) { c.keep_record(std::move(record)); });
          },
          nb::arg("message"), nb::arg("line"), nb::arg("data"),
          "Stores a record of the job with this first message and line.")
      .def(
          "exchange",
          [](const client_handle& self, std::string key, std::string expected, std::string value, std::int64_t ttl_ms) {
            const core::exchanged_value what{std::move(key), std::move(expected), std::move(value),
                                             std::chrono::milliseconds(ttl_ms)};
            return without_gil(self, [&what](core::client& c) { return c.exchange(what); });
          },
          nb::arg("key"), nb::arg("expected"), nb::arg("value"), nb::arg("ttl_ms"))
      .def("is_id_held", blocking(&core::client::is_id_held), nb::arg("id"),
           "Whether an unfinished job has this chosen id. None if the broker cannot tell.")
      .def("is_id_only_reserved", blocking(&core::client::is_id_only_reserved), nb::arg("id"),
           "Whether the id is held by a send that has not finished, so that its job may not exist.")
      .def("declare", blocking(&core::client::declare), nb::arg("queue"))
      .def(
          "stats",
          [](const client_handle& self, const std::string& queue, bool counts) {
            const auto ask = [&](core::client& c) { return counts ? c.stats(queue) : c.glance(queue); };
            nb::list out;
            for (const core::queue_stats& stats : without_gil(self, ask)) out.append(stats_to_python(stats));
            return out;
          },
          nb::arg("queue"), nb::arg("counts") = true,
          nb::sig("def stats(self, queue: str, counts: bool = True) -> list[leveret._structs.QueueCounts]"))
      .def(
          "dead",
          [](const client_handle& self, const std::string& queue, const std::string& cursor, std::size_t limit) {
            core::browse_page page = without_gil(self, [&](core::client& c) { return c.dead(queue, cursor, limit); });
            return std::pair(take_dead_records(page), page.more);
          },
          nb::arg("queue"), nb::arg("cursor"), nb::arg("limit"),
          "([(cursor, dead record as JSON)…], whether there are more)")
      .def(
          "find_dead",
          [](const client_handle& self, const std::string& queue, const std::vector<std::string>& ids,
             std::size_t enough) {
            core::browse_page page =
                without_gil(self, [&](core::client& c) { return c.find_dead(queue, ids, enough); });
            return take_dead_records(page);
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("enough"),
          "[(cursor, dead record as JSON)…] of the jobs with these ids. It may stop after `enough` different ids.")
      .def("check_access", blocking(&core::client::check_access), nb::arg("queue"))
      .def(
          "browse",
          [](const client_handle& self, const std::string& queue, const std::string& state, const std::string& id,
             const std::string& cursor, std::size_t limit, bool counts, bool in_store) {
            core::browse_query query{queue, state_of(state), id, cursor, limit, counts, in_store};
            const core::message_page page = without_gil(self, [&](core::client& c) { return c.browse(query); });
            nb::list entries;
            for (const core::browsed_message& entry : page.entries) entries.append(message_to_python(entry));
            return std::pair(entries, page.more);
          },
          nb::arg("queue"), nb::arg("state"), nb::arg("id"), nb::arg("cursor"), nb::arg("limit"),
          nb::arg("counts") = true, nb::arg("in_store") = false,
          nb::sig("def browse(self, queue: str, state: str, id: str, cursor: str, limit: int, counts: bool = True, "
                  "in_store: bool = False) -> tuple[list[leveret._structs.BrowsedMessage], bool]"),
          "Messages that are `ready`, `delayed`, `running` or `parked`, and whether there are more. Without `counts`, "
          "`jobs_before` may be missing. With `in_store`, those in the SQL store of RabbitMQ are enough.")
      .def("end_delay", blocking(&core::client::end_delay), nb::arg("queue"), nb::arg("message"),
           "Makes a delayed message ready now. Returns false if the queue has no such delayed message.")
      .def("progress", blocking(&core::client::progress), nb::arg("id"),
           "The latest progress of a job as JSON; empty: none is known.")
      .def(
          "known",
          [](const client_handle& self, const std::string& kind, const std::string& id) {
            list_of<tuple_of<nb::str, int, nb::str>> out;
            for (const core::report& r : without_gil(self, [&](core::client& c) { return c.known(kind, id); })) {
              out.append(nb::make_tuple(lossy_text(r.id), r.time, lossy_text(r.body)));
            }
            return out;
          },
          nb::arg("kind"), nb::arg("id"), "Returns (id, time in milliseconds since 1970, JSON) for each report.")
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
          nb::arg("changes"), "Sets facts, or removes those whose value is None: all of them or none.")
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
      .def("lead", blocking(&core::client::lead), nb::arg("role"),
           "Returns whether this connection is the leader for a role. Each role has one leader on a broker. Call it "
           "about once a second to stay the leader.")
      .def("stop_leading", blocking(&core::client::stop_leading), nb::arg("role"),
           "Lets another connection become the leader immediately.")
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
          "store_outage",
          [](const client_handle& self) {
            const core::health health = self.get()->how_it_is();
            return lossy_text(health.is_of_store && health.state == core::health_state::connecting ? health.detail
                                                                                                   : "");
          },
          nb::sig("def store_outage(self) -> str"))
      .def(
          "abilities",
          [](const client_handle& self) {
            const core::abilities can = self.get()->get_abilities();
            return struct_class("Abilities")(can.is_database, can.is_database, can.keeps_results, can.keeps_records,
                                             can.keeps_gates, can.has_transactions);
          },
          nb::sig("def abilities(self) -> leveret._structs.Abilities"))
      .def("close", &client_handle::close, nb::arg("grace"))
      .def("abandon", &client_handle::abandon, "After fork, in the child: never touch the parent's connection again.");
}

}  // namespace leveret::bindings
