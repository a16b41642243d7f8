/// What people do to jobs, for Python: replay, drop, mark as done, cancel, purge, erase. And the search in records.
#include <nanobind/stl/map.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "gil.hpp"
#include "sending/canceller.hpp"
#include "sending/client.hpp"
#include "sending/early_ender.hpp"
#include "sending/job_eraser.hpp"

namespace leveret::bindings {
namespace {

/// Transports share the progress, and must not need Python's lock to release it.
struct progress_handle {
  core::shared_progress shared = std::make_shared<core::action_progress>();
};

core::shared_progress shared_of(const progress_handle* progress) {
  return progress == nullptr ? nullptr : progress->shared;
}

}  // namespace

void init_ending(nb::module_& m, nb::class_<client_handle>& client) {
  using texts = std::vector<std::string>;
  nb::class_<progress_handle>(m, "ActionProgress", "Counts the jobs that a call changes, and stops it. For any thread.")
      .def(nb::init<>())
      .def_prop_ro("stopped", [](const progress_handle& self) { return self.shared->stopped.load(); })
      .def_prop_rw(
          "jobs", [](const progress_handle& self) { return self.shared->jobs.load(); },
          [](const progress_handle& self, std::uint64_t jobs) { self.shared->jobs = jobs; })
      .def("stop", [](const progress_handle& self) { self.shared->stopped = true; });
  using times = std::map<std::string, core::unix_ms>;
  nb::class_<core::canceller>(m, "Canceller", "A set of jobs that is being cancelled: see `src/sending/canceller.hpp`.")
      .def(nb::init<bool, bool, times>(), nb::arg("terminate"), nb::arg("is_single"), nb::arg("since") = times())
      .def_prop_ro("count", &core::canceller::count)
      .def("ended", &core::canceller::ended)
      .def("stop", &core::canceller::stop)
      .def("unfinished", &core::canceller::unfinished);
  client
      .def(
          "replay",
          [](const client_handle& self, const std::string& queue, const texts& ids, bool all, const texts& cursors,
             std::optional<list_of<nb::str>> had_succeeded, std::optional<list_of<nb::str>> id_taken,
             const progress_handle* progress) {
            texts left_out;
            texts staying;
            const auto replayed = without_gil(self, [&](core::client& c) {
              return c.replay(queue, ids, all, cursors, &left_out, &staying, shared_of(progress));
            });
            if (id_taken) {
              for (const std::string& id : staying) id_taken->append(lossy_text(id));
            }
            if (!had_succeeded) return replayed;
            for (const std::string& id : left_out) had_succeeded->append(lossy_text(id));
            return replayed;
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("all"), nb::arg("cursors") = texts(),
          nb::arg("had_succeeded") = nb::none(), nb::arg("id_taken") = nb::none(), nb::arg("progress") = nb::none(),
          "Puts dead jobs back into their queue. Returns their number. A job whose success is stored only loses its "
          "dead record, and its id is appended to `had_succeeded`. A job whose chosen id another job has stays dead, "
          "and is appended to `id_taken`.")
      .def(
          "drop_dead",
          [](const client_handle& self, const std::string& queue, const texts& ids, bool all, const texts& cursors,
             const progress_handle* progress) {
            return without_gil(
                self, [&](core::client& c) { return c.drop_dead(queue, ids, all, cursors, shared_of(progress)); });
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("all"), nb::arg("cursors") = texts(),
          nb::arg("progress") = nb::none(), "Removes dead jobs for good. Returns their number.")
      .def(
          "mark_done",
          [](const client_handle& self, const std::string& queue, const texts& ids, const std::string& result,
             const texts& cursors, const std::string& value_type, const progress_handle* progress) {
            const std::string value =
                value_type.empty() ? result : R"({,"value_type":)" + value_type + R"(,"result":)" + result + "}";
            return without_gil(
                self, [&](core::client& c) { return c.mark_done(queue, ids, value, cursors, shared_of(progress)); });
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("result") = "null", nb::arg("cursors") = texts(),
          nb::arg("value_type") = "", nb::arg("progress") = nb::none(),
          "Lets dead jobs succeed without running. `result` and its `value_type` are JSON. Returns their number.")
      .def(
          "erase",
          [](const client_handle& self, const texts& ids, const texts& queues,
             const std::vector<std::pair<std::string, core::unix_ms>>& only, const progress_handle* progress) {
            core::meant_jobs meant;
            for (const auto& [id, since] : only) meant[id].insert(since);
            const auto erase = [&](core::client& c) {
              return core::job_eraser(c, meant, shared_of(progress)).erase(ids, queues);
            };
            constexpr std::array kNames{"erased", "unfinished", "unknown", "skipped"};
            list_of<nb::str> out;
            for (const core::erase_outcome each : without_gil(self, erase)) {
              out.append(kNames.at(static_cast<std::size_t>(each)));
            }
            return out;
          },
          nb::arg("ids"), nb::arg("queues") = texts(), nb::arg("only") = nb::tuple(), nb::arg("progress") = nb::none(),
          "Erases what is stored of finished jobs. Returns for each `erased`, `unfinished` or `unknown`. On RabbitMQ "
          "it looks for dead jobs only in `queues`. `only` has ids with an `id_since`: other jobs with these ids stay.")
      .def(
          "purge",
          [](const client_handle& self, const std::string& queue, const progress_handle* progress) {
            const core::shared_progress shared = progress == nullptr ? progress_handle().shared : progress->shared;
            return without_gil(self, [&](core::client& c) { return c.purge(queue, shared); });
          },
          nb::arg("queue"), nb::arg("progress") = nb::none(),
          "Removes waiting messages, and returns their number. `progress` counts their jobs.")
      .def(
          "purge_parts",
          [](const client_handle& self, const texts& queues, const progress_handle& progress) {
            return without_gil(self,
                               [&](core::client& c) { return core::early_ender(c).purge(queues, progress.shared); });
          },
          nb::arg("queues"), nb::arg("progress"), "As `purge`, for queues whose waiting jobs share limits and keys.")
      .def(
          "cancel",
          [](const client_handle& self, const texts& ids, bool terminate, const texts& messages,
             core::canceller* part_of) {
            return without_gil(self, [&](core::client& c) {
              if (part_of == nullptr) return c.cancel(ids, terminate, messages);
              part_of->add(c, ids, messages);
              return std::vector<bool>();
            });
          },
          nb::arg("ids"), nb::arg("terminate") = false, nb::arg("messages") = texts(), nb::arg("part_of") = nb::none(),
          "Cancels jobs. Returns for each whether it ended immediately, or its worker was asked to end it. `messages` "
          "are the ids of the messages in which they were seen. With `part_of`, it only adds them there.")
      .def(
          "cancel_further",
          [](const client_handle& self, core::canceller& whole, bool is_complete) {
            return without_gil(self, [&](core::client& c) { return whole.step(c, is_complete); });
          },
          nb::arg("whole"), nb::arg("is_complete"), "Takes one step. Returns false if none was left.")
      .def(
          "add_children",
          [](const client_handle& self, const texts& parents, core::canceller& to) {
            without_gil(self, [&](core::client& c) { to.add_children_of(c, parents); });
          },
          nb::arg("parents"), nb::arg("to"), "Adds the children of jobs to a cancellation.")
      .def("cancel_children", blocking(&core::client::cancel_children), nb::arg("parents"),
           nb::arg("terminate") = false, "Cancels the children of jobs, and theirs.")
      .def(
          "find_without_record",
          [](const client_handle& self, const std::string& cursor) {
            const core::record_page page =
                without_gil(self, [&](core::client& c) { return c.find_without_record(cursor); });
            nb::list messages;
            for (const core::record_page::entry& each : page.entries) messages.append(lossy_text(each.message_id));
            return nb::make_tuple(messages, page.next);
          },
          nb::arg("cursor"), nb::sig("def find_without_record(self, cursor: str) -> tuple[list[str], str | None]"),
          "Returns a page of the messages that have a result without a record, and the cursor of the next page.")
      .def(
          "read_records",
          [](const client_handle& self, const std::string& part, const std::string& cursor) {
            const core::record_page page =
                without_gil(self, [&](core::client& c) { return c.read_records(part, cursor); });
            nb::list entries;
            for (const core::record_page::entry& each : page.entries) {
              entries.append(nb::make_tuple(lossy_text(each.message_id), each.cursor, bytes_of(each.data)));
            }
            return nb::make_tuple(entries, page.next);
          },
          nb::arg("part"), nb::arg("cursor"),
          nb::sig("def read_records(self, part: str, cursor: str) -> tuple[list[tuple[str, str, bytes]], str | None]"),
          "Returns (first message, cursor, record) for a page of the records that contain `part`, newest first, and "
          "the cursor of the next page.");
}

}  // namespace leveret::bindings
