/// The engine of leveret.testing: a worker on the test's own threads, in virtual time.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include <chrono>
#include <cstdint>
#include <leveret/error.hpp>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "entry/stderr_log.hpp"
#include "gil.hpp"
#include "handlers.hpp"
#include "handlers/plugin.hpp"
#include "message/queue_names.hpp"
#include "transports/default_url.hpp"
#include "worker.hpp"
#include "worker/inline_worker.hpp"

namespace leveret::bindings {
namespace {

class test_worker {
 public:
  test_worker(nb::handle given, nb::handle handlers, std::uint64_t seed, std::optional<std::int64_t> now, bool nests)
      : log_(field<std::string>(given, "log_level")) {
    for (const std::string& path : field<std::vector<std::string>>(given, "plugins")) core::load_plugin(path, tasks_);
    add_handlers(handlers, tasks_);
    const core::worker_options worker = worker_options_of(given);
    core::inline_worker_options options;
    options.url = worker.url;
    options.queues = worker.queues;
    options.ordered_by_tasks = worker.ordered_by_tasks;
    options.ended_queues = worker.first_queues;
    options.lim = worker.lim;
    options.seed = seed;
    options.now = now;
    options.nests = nests;
    const gil_released released;
    const core::broker_in_use in_use(options.url);
    tasks_.enter_lifespans();
    worker_ = std::make_unique<core::inline_worker>(std::move(options), tasks_, log_);
  }
  test_worker(const test_worker&) = delete;
  test_worker& operator=(const test_worker&) = delete;
  ~test_worker() { close(); }

  void run_until_idle(std::uint64_t older) {
    const gil_released released;
    get().run_until_idle(older);
  }
  void advance(std::int64_t ms, std::uint64_t older) {
    const gil_released released;
    get().advance(std::chrono::milliseconds(ms), older);
  }
  [[nodiscard]] std::uint64_t received() const { return get().received(); }
  [[nodiscard]] nb::tuple take_settled() {
    const core::settled_jobs settled = get().take_settled();
    nb::list again;
    for (const core::message& m : settled.again) {
      again.append(nb::make_tuple(m.due, nb::bytes(m.data.data(), m.data.size())));
    }
    nb::list dead;
    for (const core::dead_job& job : settled.dead) dead.append(bytes_of(job.record));
    return nb::make_tuple(again, dead);
  }
  [[nodiscard]] dict_of<nb::str> tasks() const {
    nb::dict out;
    for (const auto& task : tasks_.tasks()) {
      out[nb::cast(task->name)] = task->queue.empty() ? std::string(core::kNativeQueue) : task->queue;
    }
    return out;
  }
  [[nodiscard]] dict_of<int> counts() const { return counts_to_python(get().counts()); }
  [[nodiscard]] std::int64_t wall() const { return get().wall(); }
  void close() {
    const gil_released released;
    worker_.reset();
  }

 private:
  [[nodiscard]] core::inline_worker& get() const {
    if (!worker_) throw closed("cannot use this engine: it was closed");
    return *worker_;
  }

  core::registry tasks_;
  core::stderr_log log_;
  std::unique_ptr<core::inline_worker> worker_;
};

}  // namespace

void init_testing(nb::module_& m) {
  nb::class_<test_worker>(m, "TestWorker", "A worker on its caller's thread, in virtual time, on memory://.")
      .def(nb::init<nb::handle, nb::handle, std::uint64_t, std::optional<std::int64_t>, bool>(), nb::arg("options"),
           nb::arg("handlers"), nb::arg("seed"), nb::arg("now"), nb::arg("nests"), "`options` is a WorkerOptions.")
      .def("run_until_idle", &test_worker::run_until_idle, nb::arg("older") = 0,
           "Runs the jobs that are ready, and those that they send, but not the first `older` messages. Any thread.")
      .def("advance", &test_worker::advance, nb::arg("ms"), nb::arg("older") = 0,
           "Lets time pass. Jobs that become due run at their own time.")
      .def("received", &test_worker::received, "How many messages it has received.")
      .def("take_settled", &test_worker::take_settled,
           nb::sig("def take_settled(self) -> tuple[list[tuple[int, bytes]], list[bytes]]"),
           "With `nests`: (due time, lines) of the retries since the last call, and the records of the dead jobs.")
      .def("tasks", &test_worker::tasks, "The queue of each task that it can run.")
      .def("counts", &test_worker::counts, "The counts of the jobs that it has run.")
      .def("wall", &test_worker::wall, "The virtual time, milliseconds since 1970.")
      .def("close", &test_worker::close,
           "Stops the worker, and lets the clock run again. Call it on the worker's thread. A second call does "
           "nothing.");
}

}  // namespace leveret::bindings
