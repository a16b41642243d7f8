/// What people do to jobs, for Python: replay, drop, mark as done, cancel, purge, erase. And the search in records.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "gil.hpp"
#include "sending/client.hpp"
#include "sending/early_ender.hpp"
#include "sending/job_eraser.hpp"

namespace leveret::bindings {

void init_ending(nb::class_<client_handle>& client) {
  using texts = std::vector<std::string>;
  client
      .def(
          "replay",
          [](const client_handle& self, const std::string& queue, const texts& ids, bool all, const texts& cursors,
             std::optional<list_of<nb::str>> had_succeeded, std::optional<list_of<nb::str>> id_taken) {
            texts left_out;
            texts staying;
            const auto replayed = without_gil(
                self, [&](core::client& c) { return c.replay(queue, ids, all, cursors, &left_out, &staying); });
            if (id_taken) {
              for (const std::string& id : staying) id_taken->append(lossy_text(id));
            }
            if (!had_succeeded) return replayed;
            for (const std::string& id : left_out) had_succeeded->append(lossy_text(id));
            return replayed;
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("all"), nb::arg("cursors") = texts(),
          nb::arg("had_succeeded") = nb::none(), nb::arg("id_taken") = nb::none(),
          "Puts dead jobs back into their queue. Returns their number. A job whose success is stored only loses its "
          "dead record, and its id is appended to `had_succeeded`. A job whose chosen id another job has stays dead, "
          "and is appended to `id_taken`.")
      .def("drop_dead", blocking(&core::client::drop_dead), nb::arg("queue"), nb::arg("ids"), nb::arg("all"),
           nb::arg("cursors") = texts(), "Removes dead jobs for good. Returns their number.")
      .def(
          "mark_done",
          [](const client_handle& self, const std::string& queue, const texts& ids, const std::string& result,
             const texts& cursors, const std::string& value_type) {
            const std::string value =
                value_type.empty() ? result : R"({,"value_type":)" + value_type + R"(,"result":)" + result + "}";
            return without_gil(self, [&](core::client& c) { return c.mark_done(queue, ids, value, cursors); });
          },
          nb::arg("queue"), nb::arg("ids"), nb::arg("result") = "null", nb::arg("cursors") = texts(),
          nb::arg("value_type") = "",
          "Lets dead jobs succeed without running. `result` and its `value_type` are JSON. Returns their number.")
      .def(
          "erase",
          [](const client_handle& self, const texts& ids, const texts& queues,
             const std::vector<std::pair<std::string, core::unix_ms>>& only) {
            core::meant_jobs meant;
            for (const auto& [id, since] : only) meant[id].insert(since);
            const auto erase = [&](core::client& c) {
              return meant.empty() ? c.erase(ids, queues) : core::job_eraser(c, meant).erase(ids, queues);
            };
            constexpr std::array kNames{"erased", "unfinished", "unknown"};
            list_of<nb::str> out;
            for (const core::erase_outcome each : without_gil(self, erase)) {
              out.append(kNames.at(static_cast<std::size_t>(each)));
            }
            return out;
          },
          nb::arg("ids"), nb::arg("queues") = texts(), nb::arg("only") = nb::tuple(),
          "Erases what is stored of finished jobs. Returns for each `erased`, `unfinished` or `unknown`. On RabbitMQ "
          "it looks for dead jobs only in `queues`. `only` has ids with an `id_since`: other jobs with these ids stay.")
      .def(
          "purge_waiting",
          [](const client_handle& self, const std::string& queue) {
            return without_gil(self, [&](core::client& c) {
              core::early_ender ender(c);
              const std::uint64_t messages = ender.purge(queue);
              return std::pair(messages, ender.purged_jobs());
            });
          },
          nb::arg("queue"), "As `purge`, for waiting jobs. Returns the numbers of messages and of jobs.")
      .def("cancel", blocking(&core::client::cancel), nb::arg("ids"), nb::arg("terminate") = false,
           nb::arg("messages") = texts(),
           "Cancels jobs. Returns for each whether it ended immediately, or its worker was asked to end it. `messages` "
           "are the ids of the messages in which they were seen.")
      .def("cancel_children", blocking(&core::client::cancel_children), nb::arg("parents"),
           nb::arg("terminate") = false, "Cancels the children of jobs, and theirs.")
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
