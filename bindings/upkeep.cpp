/// Checks, copies and recovers SQLite files.
#include "transports/sqlite/repair/upkeep.hpp"

#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include <utility>

#include "bindings.hpp"
#include "gil.hpp"

namespace leveret::bindings {

namespace {

namespace sqlite = core::sqlite;

/// Calls a Python function with the GIL. An exception from it ends the work.
sqlite::progress_report progress_to(const nb::object& report) {
  if (report.is_none()) return {};
  return [&report](std::uint64_t done, std::uint64_t total) {
    const nb::gil_scoped_acquire gil;
    report(done, total);
  };
}

nb::dict examined(const std::string& path) {
  sqlite::file_state state;
  {
    const gil_released released;
    state = sqlite::examine(path);
  }
  nb::dict out;
  out["bytes"] = state.bytes;
  out["damage"] = state.damage;
  out["notes"] = state.notes;
  return out;
}

void back_up(const std::string& from, const std::string& to, const nb::object& report) {
  const sqlite::progress_report progress = progress_to(report);
  const gil_released released;
  sqlite::back_up(from, to, progress);
}

std::tuple<bool, bool, std::int64_t> room_of(const std::string& path) {
  const gil_released released;
  const sqlite::disk_room room = sqlite::room_of(path);
  return {room.for_sends() < static_cast<std::uint64_t>(room.log / 2), room.is_nearly_full(), room.free_pages};
}

void compact(const std::string& path) {
  const gil_released released;
  sqlite::compact(path);
}

nb::dict recover(const std::string& from, const std::string& to, const nb::object& report) {
  const sqlite::progress_report progress = progress_to(report);
  sqlite::recovered saved;
  {
    const gil_released released;
    saved = sqlite::recover(from, to, progress);
  }
  nb::list lost;
  for (const sqlite::lost_message& m : saved.lost) {
    nb::dict one;
    one["queue"] = m.queue;
    one["id"] = m.id;
    lost.append(one);
  }
  nb::dict out;
  out["pages"] = saved.pages;
  out["unreadable_pages"] = saved.unreadable_pages;
  out["waiting"] = saved.waiting;
  out["running"] = saved.running;
  out["unplaced"] = saved.unplaced;
  out["delayed"] = saved.delayed;
  out["jobs"] = saved.jobs;
  out["dead"] = saved.dead;
  out["results"] = saved.results;
  out["cancelled"] = saved.cancelled;
  out["lost_rows"] = saved.lost_rows;
  out["lost"] = lost;
  out["damage"] = saved.damage;
  return out;
}

}  // namespace

void init_upkeep(nb::module_& m) {
  m.def("examine_sqlite", &examined, nb::arg("path"),
        nb::sig("def examine_sqlite(path: str) -> leveret._structs.FileState"),
        "Reads a whole database file. Returns its size, and lists of damage and notes with a sentence for each.");
  m.def(
      "back_up_sqlite", &back_up, nb::arg("path"), nb::arg("to"), nb::arg("progress").none(),
      nb::sig("def back_up_sqlite(path: str, to: str, "
              "progress: collections.abc.Callable[[int, int], object] | None) -> None"),
      "Copies the state of a database file at one moment, while other programs use it. No job is running in the copy.");
  m.def("sqlite_room", &room_of, nb::arg("path"),
        "Returns whether the disk of a database file is full, whether it is nearly full, and the file's free bytes.");
  m.def("compact_sqlite", &compact, nb::arg("path"), "Returns the free pages of a database file to the disk.");
  m.def("recover_sqlite", &recover, nb::arg("path"), nb::arg("to"), nb::arg("progress").none(),
        nb::sig("def recover_sqlite(path: str, to: str, "
                "progress: collections.abc.Callable[[int, int], object] | None) -> leveret._structs.Recovered"),
        "Copies all readable data of a database file to a new one. Returns what was saved and lost. The old file is "
        "only read, and no other program may use it.");
}

}  // namespace leveret::bindings
