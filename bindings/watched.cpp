#include "watched.hpp"

#include <nanobind/stl/string.h>

#include <memory>
#include <string>
#include <utility>

#include "gil.hpp"
#include "handlers/call_frame.hpp"
#include "sending/inherited_headers.hpp"

namespace leveret::bindings {
namespace {

/// Replaces a task's handler in the registry, and calls it.
struct watched_task {
  std::string name;
  leveret_task inner{};
  nb::object begin;
};

/// The handler of one thread, for a task that has one for each thread.
struct watched_self {
  const watched_task* task;
  void* inner;
};

nb::str text_of(std::string_view text) {
  return nb::steal<nb::str>(PyUnicode_DecodeUTF8(text.data(), static_cast<Py_ssize_t>(text.size()), "replace"));
}

/// An error of the watching code must not change the outcome of a job.
template <class Function>
void watch(Function&& function) {
  with_gil([&] {
    try {
      function();
    } catch (...) {
      set_python_error();
      PyErr_WriteUnraisable(nullptr);
    }
  });
}

leveret_outcome run(const watched_task& task, void* self, leveret_call* frame) {
  nb::object attempt;
  core::inherited_headers headers;
  watch([&] {
    nb::object carried = nb::none();
    if (frame->job->says_more && frame->job->headers) {
      const std::string json = core::to_json(*frame->job->headers);
      carried = nb::bytes(json.data(), json.size());
    }
    attempt = task.begin(text_of(frame->job_id), task.name, text_of(frame->queue), frame->job->retry_count, carried,
                         frame->last_attempt());
    headers.one = nb::cast<std::string>(attempt.attr("one"));
    headers.many = nb::cast<std::string>(attempt.attr("many"));
  });
  const core::inherited_headers* const before = core::inherit_headers(&headers);
  const leveret_outcome outcome = task.inner.call(self, frame);
  core::inherit_headers(before);
  watch([&] {
    if (!attempt.is_valid()) return;
    const bool cancelled = frame->control != nullptr && frame->control->is_cancelled(frame->job_id, frame->id_since);
    const nb::object ended = std::move(attempt);
    ended.attr("end")(static_cast<int>(outcome), text_of(frame->failure), cancelled, frame->stopping->load());
    if (outcome == LEVERET_SUCCEEDED) tell_if_too_large(task.name, frame->job_id, frame->result.text().size());
  });
  return outcome;
}

leveret_outcome call_shared(void* self, leveret_call* frame) {
  const auto& task = *static_cast<const watched_task*>(self);
  return run(task, task.inner.state, frame);
}

leveret_outcome call_own(void* self, leveret_call* frame) {
  const auto& own = *static_cast<const watched_self*>(self);
  return run(*own.task, own.inner, frame);
}

void* make_own(void* state, leveret_call* frame) {
  const auto* const task = static_cast<const watched_task*>(state);
  void* const inner = task->inner.make(task->inner.state, frame);
  return inner == nullptr ? nullptr : std::make_unique<watched_self>(watched_self{task, inner}).release();
}

void destroy_own(void* self) {
  const std::unique_ptr<watched_self> own(static_cast<watched_self*>(self));
  if (own->task->inner.destroy_self != nullptr) own->task->inner.destroy_self(own->inner);
}

void destroy_state(void* state) {
  auto* const task = static_cast<watched_task*>(state);
  if (task->inner.destroy_state != nullptr) task->inner.destroy_state(task->inner.state);
  with_gil([task] { delete task; });
}

}  // namespace

void tell_refused(std::string_view task, std::string_view id, const char* reason, std::string_view why) {
  watch([&] {
    nb::module_::import_("leveret._handlers.observers")
        .attr("refused")(text_of(task), text_of(id), reason, text_of(why));
  });
}

void watch_tasks(core::registry& tasks, const nb::object& begin) {
  for (const auto& registered : tasks.tasks()) {
    leveret_task& task = registered->abi;
    auto watched = std::make_unique<watched_task>(watched_task{registered->name, task, begin});
    task.state = watched.release();
    task.destroy_state = destroy_state;
    task.call = task.per_thread != 0 ? call_own : call_shared;
    if (task.per_thread == 0) continue;
    task.make = make_own;
    task.destroy_self = destroy_own;
  }
}

}  // namespace leveret::bindings
