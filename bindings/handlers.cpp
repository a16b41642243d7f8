/// Runs an attempt of a Python task: reads the arguments from the parsed line, calls the function, and turns its result
/// or exception into an outcome. Values of type int, float, str, bool and None are converted here if the annotation
/// allows them. msgspec converts all others from JSON (leveret._handlers.handler).
///
/// Threads: `call` runs on pool threads, inside `python_context`, which takes the GIL once for several jobs. The
/// attempt of a coroutine function is deferred: the coroutine runs on the event loop of leveret._handlers.handler, and
/// its outcome comes back through `PendingJob`, on the loop's thread.
#include "handlers.hpp"

#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <pthread.h>

#include <atomic>
#include <chrono>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <tuple>

#include "arguments.hpp"
#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/text_buffer.hpp"
#include "contexts.hpp"
#include "encode.hpp"
#include "gil.hpp"
#include "handlers/attempt.hpp"
#include "handlers/call_frame.hpp"
#include "handlers/plugin.hpp"
#include "interrupts.hpp"
#include "job_probe.hpp"
#include "watched.hpp"

namespace leveret::bindings {
namespace {

/// The depth of a result in its line of a chunk. The line's object is level 1.
constexpr std::size_t kResultDepth = 2;

/// Types of Python's standard modules that every job needs. Their C API is not part of the stable ABI.
struct python_parts {
  nb::object coroutine = nb::module_::import_("types").attr("CoroutineType");
  nb::object generator = nb::module_::import_("types").attr("GeneratorType");
  nb::object async_generator = nb::module_::import_("types").attr("AsyncGeneratorType");
};
/// Created when the module is loaded. Otherwise a thread could wait here for another one while it has the interpreter's
/// lock.
const python_parts& python() {
  static const auto* const parts = new python_parts;  // pools may outlive static objects
  return *parts;
}

// ---- the interpreter's lock ----

/// Keeps a Python thread state for each pool thread that has run Python code.
class python_context final : public core::handler_context {
 public:
  void enter() override {
    if (thread_state == nullptr) {
      static_cast<void>(PyGILState_Ensure());
    } else {
      PyEval_RestoreThread(thread_state);
    }
  }
  void leave() override { thread_state = PyEval_SaveThread(); }
  void end_thread() override {
    if (thread_state == nullptr) return;
    PyEval_RestoreThread(thread_state);
    thread_state = nullptr;
    PyGILState_Release(PyGILState_UNLOCKED);
  }
  void interrupt(std::string_view job_id) override { interrupt_job(job_id); }
  void interrupt_all() override { interrupt_job({}); }
  [[nodiscard]] std::optional<std::string> stack_of(std::string_view job_id) override { return stack_of_job(job_id); }

 private:
  static thread_local PyThreadState* thread_state;
};
thread_local PyThreadState* python_context::thread_state = nullptr;

python_context& the_context() {
  static auto* const context = new python_context;  // pools may outlive static objects
  return *context;
}

// ---- information about the current job ----

/// The job that this thread is running, for current_job(). The flag is created at first use.
struct running_job {
  leveret_call* frame = nullptr;
  const python_handler* handler = nullptr;
  argument_list* arguments = nullptr;
  const binder* bound = nullptr;
  std::shared_ptr<stop_flag> flag;
};
thread_local running_job* g_running = nullptr;

/// Set in the child process if a handler has forked.
thread_local bool g_forked = false;

/// The arguments as the function gets them: (args, kwargs or None).
std::pair<nb::object, nb::object> arguments_of(const running_job& job) {
  const std::size_t positional = job.bound->positional();
  const nb::object args = nb::steal(PyTuple_New(static_cast<Py_ssize_t>(positional)));
  if (!args.is_valid()) throw nb::python_error();
  for (std::size_t i = 0; i < positional; ++i) {
    PyTuple_SetItem(args.ptr(), static_cast<Py_ssize_t>(i), Py_NewRef(job.arguments->at(i)));
  }
  if (positional == job.arguments->size()) return {args, nb::none()};
  nb::dict kwargs;
  for (std::size_t i = positional; i < job.arguments->size(); ++i) {
    const nb::object name = nb::borrow(PyTuple_GetItem(job.bound->names(), static_cast<Py_ssize_t>(i - positional)));
    kwargs[name] = nb::borrow(job.arguments->at(i));
  }
  return {args, kwargs};
}

/// Makes a leveret.CurrentJob.
nb::object current_job_of(running_job& job) {
  const leveret_call& frame = *job.frame;
  if (!job.flag) {
    job.flag = std::make_shared<stop_flag>();
    job.flag->control = frame.control;
    job.flag->id = frame.job_id;
    job.flag->id_since = frame.id_since;
    job.flag->reply = frame.progress_address();
    job.flag->message_id = frame.message_id;
    job.flag->line = frame.line;
    job.flag->worker = frame.worker;
    job.flag->starts_once = frame.starts_once;
    if (!frame.job->has_whole()) job.flag->first_since = core::first_since(frame.job_id, frame.line);
    job.flag->stopping.store(frame.stopping, std::memory_order_release);
  }
  const nb::object deadline = frame.deadline == 0 ? nb::none() : nb::object(nb::int_(frame.deadline));
  const auto [args, kwargs] = arguments_of(job);
  nb::object headers = nb::none();
  if (frame.job->says_more && frame.job->headers) {
    const std::string json = core::to_json(*frame.job->headers);
    headers = nb::bytes(json.data(), json.size());
  }
  return job.handler->describe(text(frame.job_id), text(job.handler->name), text(frame.queue), frame.job->retry_count,
                               deadline, nb::cast(job_probe(job.flag)), args, kwargs, headers, frame.last_attempt(),
                               job.handler->spec);
}

/// Reports the reason of a failure. The worker cuts long texts.
leveret_outcome fail(leveret_call* frame, leveret_outcome outcome, std::string_view why, std::int64_t delay_ms = 0) {
  core::host_functions().fail(frame, why.data(), why.size(), delay_ms);
  return outcome;
}

/// Fails a job because of its arguments or its result.
leveret_outcome fail_for_good(const python_handler& handler, leveret_call* frame, leveret_outcome outcome,
                              std::string_view why) {
  tell_refused(handler.name, frame->job_id,
               outcome == LEVERET_BAD_RESULT ? core::kReasonBadResult : core::kReasonBadArguments, why);
  return fail(frame, outcome, why);
}

/// The outcome of an attempt.
struct verdict {
  leveret_outcome outcome = LEVERET_FAILED;
  std::string text;
  std::int64_t delay_ms = 0;
  std::optional<core::next_attempt> next;
};

/// Reads a leveret._handlers.handler.NextAttempt.
core::next_attempt next_of(nb::handle said) {
  core::next_attempt next;
  read_field(said, "charged", next.charged);
  read_field(said, "limited", next.limited);
  read_field(said, "asked", next.asked);
  const auto ends = field<std::string>(said, "ends");
  next.ends_cancelled = ends == "cancelled";
  next.ends_expired = ends == "expired";
  read_field(said, "holds_rates", next.holds_rates);
  if (!said.attr("held_name").is_none()) read_field(said, "held_name", next.held_name.emplace());
  if (const nb::object given = said.attr("wait"); !given.is_none()) {
    core::job_wait& wait = next.wait.emplace();
    read_field(given, "steps", wait.steps);
    read_field(given, "gate", wait.until.gate);
    core::children_wait children;
    core::signal_wait keys;
    read_field(given, "entries", children.count);
    read_field(given, "first", keys.from);
    read_field(given, "behind", keys.to);
    if (children.count > 0) wait.until.what = children;
    if (!keys.to.empty()) wait.until.what = std::move(keys);
    read_field(given, "due", wait.due);
  }
  if (const nb::object given = said.attr("arguments"); !given.is_none()) {
    next.other_arguments = true;
    read_field(given, "args", next.args);
    read_field(given, "kwargs", next.kwargs);
    read_field(given, "value_types", next.value_types);
  }
  return next;
}

/// Decides what the exception `raised` means for its job. `steps` is invalid if the attempt has used none.
verdict judge(const python_handler& handler, nb::handle raised, std::uint32_t retry_count, bool last_attempt,
              const nb::object& steps, bool kept_step) {
  verdict v;
  if (core::is_cut_off()) return v;  // as after a kill, the failure leaves no trace in the job's steps
  try {
    const nb::object judged = handler.failed(raised, retry_count, last_attempt, steps.is_valid() ? steps : nb::none());
    v.outcome = static_cast<leveret_outcome>(field<int>(judged, "outcome"));
    v.text = utf8(judged.attr("text"));
    read_field(judged, "delay_ms", v.delay_ms);
    if (const nb::object next = judged.attr("following"); !next.is_none()) v.next = next_of(next);
    if (steps.is_valid()) {
      if (!v.next) v.next.emplace();
      v.next->has_steps = true;
      v.next->progressed = kept_step && !v.next->charged && v.outcome == LEVERET_RETRY_AFTER;
    }
  } catch (const std::exception& wrong) {
    v.outcome = LEVERET_FAILED;
    v.text = "the handler failed, and so did describing how: " + std::string(wrong.what());
  }
  return v;
}

/// The error of a handler that has returned although its job had to wait. Otherwise None.
nb::object swallowed_wait(const nb::object& steps) { return steps.attr("swallowed")(); }

// ---- results ----

/// Writes a result. Returns false if it cannot be written as JSON; then `why` has the reason. A result that is not
/// `stored` is only for `Middleware.ended`, which must not change how the job ends. If it cannot be written or is too
/// large, it becomes null.
bool write_result(const python_handler& handler, PyObject* result, bool stored, core::text_buffer& out,
                  std::string& why) {
  out.clear();
  encoder enc(out, handler.to_builtins.ptr());
  const bool written = enc.write_result(result, kResultDepth, handler.result_types);
  if (written && (stored || out.size() <= core::kMaxResultBytes)) return true;
  if (!stored) {
    PyErr_Clear();
    out.clear();
    out.append("null");
    return true;
  }
  const encode_failure& failure = enc.failure();
  why = "result" + failure.path + ": ";
  if (failure.what == encode_failure::kind::python) {
    try {
      const nb::object said = handler.mismatch(take_raised());
      why += utf8(said[1]);
    } catch (const std::exception& wrong) {
      why += "cannot be written as JSON: " + std::string(wrong.what());
    }
  } else {
    why += failure.text;
  }
  return false;
}

core::text_buffer& result_buffer() {
  static thread_local core::text_buffer buffer;
  return buffer;
}

/// Why a result shows that the function has not done its work, for example because it is a generator. Empty if there is
/// nothing wrong.
std::string_view not_run(PyObject* result) {
  const nb::handle type(reinterpret_cast<PyObject*>(Py_TYPE(result)));
  if (type.is(python().coroutine)) {
    return "the function returned a coroutine; define it with `async def`, and its decorators too";
  }
  if (type.is(python().generator) || type.is(python().async_generator)) {
    return "the function is a generator, which workers cannot run; return a list instead of using `yield`";
  }
  return {};
}

leveret_outcome succeed(const python_handler& handler, leveret_call* frame, PyObject* result) {
  if (const std::string_view why = not_run(result); !why.empty()) {
    return fail_for_good(handler, frame, LEVERET_BAD_RESULT, why);
  }
  if (!frame->wants_result) return LEVERET_SUCCEEDED;
  core::text_buffer& out = result_buffer();
  std::string why;
  if (!write_result(handler, result, !frame->reply.empty(), out, why)) {
    return fail_for_good(handler, frame, LEVERET_BAD_RESULT, why);
  }
  tell_if_too_large(handler.name, frame->job_id, out.size());
  frame->result.raw_trusted(out.view());
  return LEVERET_SUCCEEDED;
}

// ---- coroutines ----

/// A deferred attempt, which the event loop of leveret._handlers.handler ends.
class pending_job {
 public:
  pending_job(const python_handler& handler, const leveret_call& frame, std::shared_ptr<stop_flag> flag)
      : handler_(handler),
        flag_(std::move(flag)),
        retry_count_(frame.job->retry_count),
        last_attempt_(frame.last_attempt()),
        wants_result_(frame.wants_result) {}
  pending_job(const pending_job&) = delete;
  pending_job& operator=(const pending_job&) = delete;
  /// If a coroutine is dropped together with its loop, the job has failed.
  ~pending_job() { end({LEVERET_FAILED, "the event loop was closed before the coroutine finished", 0, {}}); }

  void attach(std::unique_ptr<core::pending_attempt> attempt) { attempt_ = std::move(attempt); }

  /// Whether the coroutine must not start yet.
  [[nodiscard]] bool must_wait() const { return attempt_ && flag_->control != nullptr && flag_->control->is_behind(); }
  /// Returns true if the job has ended, because it was cancelled or cut off before its coroutine started.
  /// Otherwise the coroutine counts as begun.
  bool end_if_cancelled() {
    if (!job_probe(flag_).cancelled() && !core::is_cut_off()) {
      if (attempt_) attempt_->begin();
      return false;
    }
    finish(LEVERET_FAILED, {}, {}, 0);  // a failure of a cancelled job ends it as cancelled
    return true;
  }

  void succeeded(nb::handle result) {
    if (flag_->steps.is_valid()) {
      if (const nb::object error = swallowed_wait(flag_->steps); !error.is_none()) {
        failed(error);
        return;
      }
    }
    if (const std::string_view wrong = not_run(result.ptr()); !wrong.empty()) {
      finish(LEVERET_BAD_RESULT, {}, wrong, 0);
      return;
    }
    if (!wants_result_) {
      finish(LEVERET_SUCCEEDED, {}, {}, 0);
      return;
    }
    core::text_buffer& out = result_buffer();
    std::string why;
    if (write_result(handler_, result.ptr(), !flag_->reply.empty(), out, why)) {
      finish(LEVERET_SUCCEEDED, out.view(), {}, 0);
    } else {
      finish(LEVERET_BAD_RESULT, {}, why, 0);
    }
  }
  void failed(nb::handle raised) {
    end(judge(handler_, raised, retry_count_, last_attempt_, flag_->steps, flag_->kept_step));
  }

 private:
  void end(verdict v) {
    if (v.next && attempt_) attempt_->next(std::move(*v.next));
    finish(v.outcome, {}, v.text, v.delay_ms);
  }
  void finish(leveret_outcome outcome, std::string_view result, std::string_view why, std::int64_t delay_ms) {
    flag_->stopping.store(nullptr, std::memory_order_release);
    flag_->steps.reset();
    const std::unique_ptr<core::pending_attempt> attempt = std::move(attempt_);
    if (!attempt) return;
    if (outcome == LEVERET_BAD_RESULT) tell_refused(handler_.name, flag_->id, core::kReasonBadResult, why);
    tell_if_too_large(handler_.name, flag_->id, result.size());
    const gil_released released;  // another thread that waits for this job may need the GIL
    attempt->finish(outcome, result, why, delay_ms);
  }

  const python_handler& handler_;
  std::unique_ptr<core::pending_attempt> attempt_;
  std::shared_ptr<stop_flag> flag_;
  std::uint32_t retry_count_;
  bool last_attempt_;
  bool wants_result_;
};

// ---- the call ----

/// Lets current_job() find the job while the function runs, in its own context.
class job_scope {
 public:
  job_scope(const python_handler& handler, running_job& job)
      : context_(copy_context(handler.context)),
        running_(g_running),
        before_(std::exchange(running_, &job)),
        thread_(this_interruptible()),
        job_before_(thread_.begin(job.frame->job_id)) {}
  job_scope(const job_scope&) = delete;
  job_scope& operator=(const job_scope&) = delete;
  ~job_scope() { leave(); }

  [[nodiscard]] const nb::object& context() const noexcept { return context_; }
  void leave() noexcept {
    if (left_) return;
    left_ = true;
    thread_.end(job_before_);
    if (running_->flag) running_->flag->stopping.store(nullptr, std::memory_order_release);
    running_ = before_;
  }

 private:
  nb::object context_;
  running_job*& running_;  // a reference, like `thread_`, because each use of a thread_local is a function call
  running_job* before_;
  interruptible_thread& thread_;
  std::string_view job_before_;
  bool left_ = false;
};

/// Passes the coroutine to the event loop. The frame is invalid afterwards.
leveret_outcome defer(const python_handler& handler, leveret_call* frame, job_scope& scope, running_job& running,
                      nb::object coroutine) {
  const nb::object described = current_job_of(running);
  scope.context().attr("run")(handler.current.attr("set"), described);
  // From now on, the flag and the context belong to the coroutine, because only one thread at a time may use a context.
  auto owned = std::make_unique<pending_job>(handler, *frame, std::move(running.flag));
  running.flag = nullptr;
  const nb::object context = scope.context();
  scope.leave();
  pending_job* const pending = owned.get();
  const nb::object held = nb::cast(owned.release(), nb::rv_policy::take_ownership);
  pending->attach(frame->deferring->defer());
  handler.spawn(coroutine, context, held);
  return LEVERET_SUCCEEDED;  // ignored after defer()
}

leveret_outcome run(const python_handler& handler, leveret_call* frame) {
  argument_list arguments;
  binder bound(handler, *frame->job, arguments);
  if (!bound.bind()) {
    if (bound.lacks_parameter() && frame->deferring->leave_to_other_version(bound.why())) return LEVERET_FAILED;
    return fail_for_good(handler, frame, LEVERET_BAD_ARGUMENTS, bound.why());
  }

  running_job job{frame, &handler, &arguments, &bound, nullptr};
  job_scope scope(handler, job);
  nb::object limited;  // with the job's own limit
  if (frame->job->says_more && frame->job->soft_limit_ms) limited = handler.limit(*frame->job->soft_limit_ms);
  const nb::handle function = limited.is_valid() ? limited : handler.function;
  nb::object result = nb::steal(arguments.call(scope.context(), function, bound.positional(), bound.names()));
  if (g_forked) {
    // The handler has forked, and the child has returned here. It must not continue as a second worker. Does not
    // return.
    handler.end_child(result.is_valid() ? nb::none() : take_raised());
  }
  if (result.is_valid() && !handler.spawn.is_none()) return defer(handler, frame, scope, job, std::move(result));
  scope.leave();
  const nb::object steps = job.flag ? std::move(job.flag->steps) : nb::object();
  if (result.is_valid() && !steps.is_valid()) return succeed(handler, frame, result.ptr());
  const nb::object error = result.is_valid() ? swallowed_wait(steps) : take_raised();
  if (error.is_none()) return succeed(handler, frame, result.ptr());
  verdict v =
      judge(handler, error, frame->job->retry_count, frame->last_attempt(), steps, job.flag && job.flag->kept_step);
  if (v.next) frame->next = std::move(v.next);
  return fail(frame, v.outcome, v.text, v.delay_ms);
}

leveret_outcome call_handler(void* self, leveret_call* frame) {
  const auto& handler = *static_cast<const python_handler*>(self);
  try {
    return run(handler, frame);
  } catch (const std::exception& wrong) {
    // An error of the interpreter (out of memory) and not of the handler.
    return fail(frame, LEVERET_FAILED, std::string("cannot run the handler: ") + wrong.what());
  }
}

void destroy_handler(void* state) {
  with_gil([state] { delete static_cast<python_handler*>(state); });
}

// ---- called by leveret._handlers.handler ----

parameter_in make_parameter(nb::handle described) {
  parameter_in p;
  p.name = nb::cast<std::string>(described[1]);
  p.name_object = nb::steal(PyUnicode_InternFromString(p.name.c_str()));
  p.mask = nb::cast<std::uint8_t>(described[2]);
  p.decode = nb::borrow(described[3]);
  p.required = nb::cast<bool>(described[4]);
  return p;
}

std::unique_ptr<python_handler> make_handler(nb::handle described) {
  auto h = std::make_unique<python_handler>();
  h->name = nb::cast<std::string>(described.attr("name"));
  h->function = described.attr("function");
  h->failed = described.attr("failed");
  h->mismatch = described.attr("mismatch");
  h->to_builtins = described.attr("to_builtins");
  h->result_types = describer(described.attr("result_types"));
  h->spawn = described.attr("spawn");
  h->context = described.attr("context");
  h->current = described.attr("current");
  h->describe = described.attr("describe");
  h->spec = described.attr("spec");
  h->limit = described.attr("with_soft_limit");
  h->end_child = described.attr("end_child");
  for (const nb::handle each : nb::borrow<nb::iterable>(described.attr("parameters"))) {
    const auto kind = nb::cast<std::string>(each[0]);
    parameter_in p = make_parameter(each);
    if (kind == "positional_only" || kind == "positional") {
      if (kind == "positional_only") ++h->positional_only;
      h->positional.push_back(std::move(p));
    } else if (kind == "keyword_only") {
      h->keyword_only.push_back(std::move(p));
    } else if (kind == "var_positional") {
      h->var_positional = std::move(p);
    } else {
      h->var_keyword = std::move(p);
    }
  }
  return h;
}

}  // namespace

std::pair<const python_handler*, leveret_call*> running_call() {
  if (g_running == nullptr) return {};
  return {g_running->handler, g_running->frame};
}

leveret_outcome end_with(const python_handler& handler, leveret_call* frame, nb::handle value) {
  if (!PyExceptionInstance_Check(value.ptr())) return succeed(handler, frame, value.ptr());
  verdict v = judge(handler, value, frame->job->retry_count, frame->last_attempt(), {}, false);
  frame->next = std::move(v.next);
  return fail(frame, v.outcome, v.text, v.delay_ms);
}

void add_handlers(nb::handle handlers, core::registry& into) {
  // The tasks of plugins are already registered.
  if (const nb::object begin = nb::getattr(handlers, "begin_native", nb::none()); !begin.is_none()) {
    watch_tasks(into, begin);
  }
  for (const nb::handle described : nb::borrow<nb::iterable>(handlers)) {
    std::unique_ptr<python_handler> handler = make_handler(described);
    const auto queue = nb::cast<std::string>(described.attr("queue"));
    const auto signature = nb::cast<std::string>(described.attr("signature"));
    const auto source = nb::cast<std::string>(described.attr("place"));
    const std::chrono::milliseconds hard_limit(nb::cast<std::int64_t>(described.attr("hard_limit_ms")));
    leveret_task task{};
    task.size = sizeof task;
    task.name = {handler->name.data(), handler->name.size()};
    task.queue = {queue.data(), queue.size()};
    task.max_retries = nb::cast<std::int32_t>(described.attr("max_retries"));
    task.state = handler.get();
    task.signature = {signature.data(), signature.size()};
    task.call = &call_handler;
    task.destroy_state = &destroy_handler;
    if (const std::string why = into.add(task, source, &the_context(), hard_limit); !why.empty()) {
      throw std::invalid_argument("cannot start a worker: " + why);
    }
    std::ignore = handler.release();  // the registry owns it now
  }
}

void init_handlers(nb::module_& m) {
  static_cast<void>(python());
  init_contexts(m);
  init_batch(m);
  pthread_atfork(nullptr, nullptr, [] { g_forked = g_running != nullptr; });
  nb::class_<job_probe>(m, "JobProbe", "Lets a running job see whether it should stop, and report its progress.")
      .def("stopping", &job_probe::stopping)
      .def("grace_left", &job_probe::grace_left, "Milliseconds until a stopping worker ends the job. Otherwise None.")
      .def("cancelled", &job_probe::cancelled)
      .def("caught", &job_probe::caught, "`cancelled` or `expired` if the job has caught that. Otherwise empty.")
      .def("expires_at", &job_probe::expires_at, "In milliseconds since 1970. 0 if the job does not expire.")
      .def("set_progress", &job_probe::set_progress, nb::arg("body"))
      .def("running", &job_probe::running)
      .def("to_record", &job_probe::to_record, nb::sig("def to_record(self) -> tuple[str, bytes, str] | None"),
           "The job's id, its line if its result is wanted, and the worker's name. None if the attempt is over.")
      .def("steps", &job_probe::steps, nb::sig("def steps(self) -> typing.Any"), "What `set_steps` has set, or None.")
      .def("set_steps", &job_probe::set_steps, nb::arg("steps"),
           "Keeps an object for the verdict on the attempt, unless there is one already or the attempt is over.")
      .def("starts_once", &job_probe::starts_once, "Whether the job was sent with max_crashes=1.")
      .def("kept_step", &job_probe::kept_step, "Tells the worker that this run has kept a new step.")
      .def("has_steps", &job_probe::has_steps, "Whether an earlier run has used steps, and has not crashed.")
      .def("use_steps", &job_probe::use_steps,
           "Tells the worker that the job has steps. Returns their gate, and the job's first_since and "
           "cancellable_since. "
           "None if the attempt is over, or the job is a foreign object.");
  nb::class_<pending_job>(m, "PendingJob", "A job whose coroutine runs on the event loop; ended once.")
      .def("must_wait", &pending_job::must_wait)
      .def("end_if_cancelled", &pending_job::end_if_cancelled)
      .def("succeeded", &pending_job::succeeded, nb::arg("result").none())
      .def("failed", &pending_job::failed, nb::arg("error"));
  m.def(
      "running_job", []() -> nb::object { return g_running == nullptr ? nb::none() : current_job_of(*g_running); },
      nb::sig("def running_job() -> typing.Any"), "A new CurrentJob for the job that this thread runs, or None.");
}

}  // namespace leveret::bindings
