/// The process of a worker that runs handlers (pools/child.hpp), for the program `python -m leveret._programs.child`.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdio>
#include <future>
#include <memory>
#include <optional>
#include <string>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "base/surroundings.hpp"
#include "base/system.hpp"
#include "bindings.hpp"
#include "entry/site_log.hpp"
#include "entry/stderr_log.hpp"
#include "entry/worker_command.hpp"
#include "gil.hpp"
#include "handlers.hpp"
#include "handlers/plugin.hpp"
#include "handlers/plugin_build.hpp"
#include "interrupts.hpp"
#include "pools/child.hpp"
#include "pools/template_process.hpp"

namespace leveret::bindings {
namespace {

/// How long to wait before Python's signal handlers can run.
constexpr std::uint32_t kSignalSliceMs = 100;

/// On a new thread, because the task's function may hang, or a handler may keep the interpreter's lock.
std::optional<std::int64_t> find_backoff(const std::shared_ptr<nb::object>& handlers, const std::string& task,
                                         std::uint32_t failures) {
  const auto delay = std::make_shared<std::promise<std::int64_t>>();
  std::future<std::int64_t> found = delay->get_future();
  const auto call = [delay, handlers, task, failures] {
    if (!handlers->is_valid()) return;
    try {
      delay->set_value(nb::cast<std::int64_t>(handlers->attr("backoff_ms")(task, failures)));
    } catch (nb::python_error& error) {
      error.discard_as_unraisable("a task's backoff");
      delay->set_value(-1);
    }
  };
  try {
    std::thread([call] { with_gil(call); }).detach();
  } catch (const std::system_error&) {  // no more threads
    return std::nullopt;
  }
  if (found.wait_for(core::kBackoffPatience) != std::future_status::ready) return std::nullopt;
  return found.get();
}

nb::object call_within(const nb::bytes& directory, const nb::dict& variables, const nb::callable& function) {
  core::surroundings given{directory.c_str(), {}};
  for (const auto [name, value] : variables) {
    given.variables.emplace(nb::cast<nb::bytes>(name).c_str(), nb::cast<nb::bytes>(value).c_str());
  }
  const core::thread_surroundings used(given);
  return function();
}

class pool_child {
 public:
  pool_child(int memory, int news, std::uint32_t child, const std::vector<std::pair<std::string, std::string>>& plugins,
             nb::handle handlers, const std::string& log_level, const std::string& log_format,
             const core::site_log& site)
      : log_(log_level, log_format, &site) {
    core::print_by_lines();
    for (const auto& [path, kept] : plugins) core::load_plugin(path, tasks_, kept);
    add_handlers(handlers, tasks_);
    *handlers_ = nb::borrow(handlers);
    const gil_released released;
    tasks_.enter_lifespans();
    child_ = std::make_unique<core::pool_child>(memory, news, child, tasks_, log_, [] { _exit(0); });
    child_->find_backoffs_by(
        [this](const std::string& task, std::uint32_t failures) { return find_backoff(handlers_, task, failures); });
  }
  pool_child(const pool_child&) = delete;
  pool_child& operator=(const pool_child&) = delete;
  ~pool_child() {
    {
      const gil_released released;
      child_.reset();
    }
    handlers_->reset();
  }

  void tell(const std::string& name, const std::string& value) { child_->tell(name, value); }
  [[nodiscard]] bool alone() const noexcept { return child_->count_threads() == 1; }
  bool serve() {
    static const core::kept_surroundings surroundings;  // also while lifespans end
    child_->start();
    {
      const gil_released released;
      child_->serve_here([] {
        const nb::gil_scoped_acquire held;
        // An error in the program's own signal handler, between two jobs. It belongs to neither.
        if (PyErr_CheckSignals() != 0) PyErr_WriteUnraisable(nullptr);
      });
    }
    auto end = core::loop::clock::time_point::max();
    for (bool ended = false; !ended;) {
      if (core::is_cut_off()) end = std::min(end, core::loop::clock::now() + core::kHandlersCleanupTime);
      if (core::loop::clock::now() >= end) return false;
      {
        const gil_released released;
        ended = child_->wait_ended(kSignalSliceMs);
      }
      if (PyErr_CheckSignals() != 0) throw nb::python_error();
    }
    return true;
  }

 private:
  // A thread of `find_backoff` may outlive this object, and then finds it empty.
  const std::shared_ptr<nb::object> handlers_ = std::make_shared<nb::object>();
  core::registry tasks_;
  core::stderr_log log_;
  std::unique_ptr<core::pool_child> child_;
};

}  // namespace

void init_pool_child(nb::module_& m) {
  init_interrupts(m);
  m.def("follow_parent", &core::follow_parent, nb::arg("memory"),
        "Makes the system kill this process when its parent exits. Leaves signals that reach both to the parent.");
  m.def("record_python_frames", &core::record_python_frames, nb::arg("signal"), nb::arg("pipe"),
        "Adds to the stack of a crash what the handler of `signal` writes to `pipe`.");
  m.def("call_within", &call_within, nb::arg("directory"), nb::arg("variables"), nb::arg("function"),
        nb::sig("def call_within(directory: bytes, variables: dict[bytes, bytes], function: typing.Any) -> typing.Any"),
        "Calls a function. The connections that it opens use this directory and these environment variables.");
  m.def("is_cut_off", &core::is_cut_off,
        "Whether the grace period has ended, so that no outcome of this process counts.");
  m.def("wait_to_load", &core::wait_to_load, nb::arg("memory"), nb::arg("child"), nb::call_guard<gil_released>(),
        "Waits until the worker's first process has loaded its tasks. Returns False if the worker ends instead.");
  m.def("next_child", &core::next_child, nb::arg("socket"), nb::call_guard<gil_released>(),
        "In a template: waits until the worker wants a process. Returns its number, or None at the worker's end.");
  m.def(
      "fork_child",
      [](int socket, std::uint32_t child) {
        // Not os.fork, which would run the application's hooks for the process in between too.
        PyOS_BeforeFork();
        std::fflush(nullptr);  // or each child would write what C libraries have buffered
        const bool is_child = core::fork_child(socket, child, _exit);
        (is_child ? PyOS_AfterFork_Child : PyOS_AfterFork_Parent)();
        return is_child;
      },
      nb::arg("socket"), nb::arg("child"), "In a template: forks that process. Returns True in it.");
  m.def(
      "usable_cores", [] { return core::os::usable_cores(); },
      "The cores that this process can keep busy: its affinity, or the quota of its control group.");
  m.def(
      "memory_file",
      [](const std::string& name) {
        const int file = core::os::memory_file(name.c_str(), true);
        if (file >= 0) return file;
        PyErr_SetFromErrno(PyExc_OSError);
        throw nb::python_error();
      },
      nb::arg("name"), "Returns an empty file without a path, which child processes inherit.");
  m.def("allowed_cores", &core::os::allowed_cores, "The cores on which this process may run.");
  m.def("enlarge_stacks", &core::os::enlarge_stacks, "Gives later threads a large stack, and returns its size.");
  m.def("signal_when_orphaned", &core::os::signal_when_orphaned, nb::arg("signal"),
        "Sends this process a signal when its parent ends.");
  m.def(
      "keep_plugin", &core::keep_plugin, nb::arg("path"),
      "Keeps the current build of a plugin for child processes. Returns the value that PoolChild takes with its path.");
  m.def(
      "exit_python", [](int code) { Py_Exit(code); }, nb::arg("code"),
      nb::sig("def exit_python(code: int) -> typing.NoReturn"), "As `sys.exit`, but no caller sees an exception.");
  nb::class_<core::site_log>(m, "SiteLog", "The core's log lines on their way to `logging`: src/entry/site_log.hpp.")
      .def(nb::init<int>(), nb::arg("file"))
      .def("want", &core::site_log::want)
      .def(
          "wait",
          [](const core::site_log& self, double seconds) {
            const gil_released released;
            return self.wait(static_cast<std::uint32_t>(seconds * 1000));
          },
          nb::arg("seconds"))
      .def(
          "read",
          [](core::site_log& self, const nb::callable& pass_on) {
            self.read([&pass_on](const std::string& line) { pass_on(nb::bytes(line.data(), line.size())); });
          },
          nb::arg("pass_on"), nb::sig("def read(self, pass_on: collections.abc.Callable[[bytes], None]) -> None"))
      .def("print_unread", [](core::site_log& self) { self.print_unread(); });
  nb::class_<pool_child>(m, "PoolChild", "The part of a worker that runs in a process of its own.")
      .def(nb::init<int, int, std::uint32_t, const std::vector<std::pair<std::string, std::string>>&, nb::handle,
                    const std::string&, const std::string&, const core::site_log&>(),
           nb::arg("memory"), nb::arg("news"), nb::arg("child"), nb::arg("plugins"), nb::arg("handlers"),
           nb::arg("log_level"), nb::arg("log_format"), nb::arg("site_log"), nb::keep_alive<1, 9>())
      .def("tell", &pool_child::tell, nb::arg("name"), nb::arg("value"),
           "Reports a fact about this process to the worker. Call it before `serve`.")
      .def_prop_ro("alone", &pool_child::alone, "Whether one thread runs all handlers: the one that calls `serve`.")
      .def("serve", &pool_child::serve,
           "Runs handlers until the worker ends or replaces this process. Returns False if some still run after they "
           "were cut off. Then this object cannot be destroyed.");
}

}  // namespace leveret::bindings
