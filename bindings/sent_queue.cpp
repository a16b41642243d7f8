#include "sent_queue.hpp"

#include <unistd.h>

#include <utility>

#include "base/system.hpp"

namespace leveret::bindings {

core::published place_of(const core::sent_job& sent) {
  if (sent.existing.empty()) return sent.message;
  return {sent.existing.substr(0, sent.existing.rfind('/')), 0};
}

std::int64_t line_of(const core::sent_job& sent) {
  const std::int64_t line = sent.line;
  return sent.existing.empty() ? line : -line;
}

sent_queue::content::content() : file_(core::os::make_event()) {}

sent_queue::content::~content() { ::close(file_); }

void sent_queue::content::put(answer a) {
  const std::lock_guard<std::mutex> lock(mutex_);
  answers_.push_back(std::move(a));
  if (answers_.size() == 1) core::os::set_event(file_);
}

std::vector<sent_queue::answer> sent_queue::content::take() {
  const std::lock_guard<std::mutex> lock(mutex_);
  core::os::clear_event(file_);
  return std::exchange(answers_, {});
}

namespace {

nb::list take(const sent_queue& self) {
  const nb::object answer = struct_class("SendAnswer");
  nb::list out;
  for (const sent_queue::answer& a : self.shared()->take()) {
    const core::published at = place_of(a.job);
    out.append(
        answer(a.ticket, nb::str(at.id.c_str(), at.id.size()), line_of(a.job), at.jobs, python_error_of(a.failed)));
  }
  return out;
}

}  // namespace

void init_sent_queue(nb::module_& m) {
  nb::class_<sent_queue>(m, "SentQueue", "The outcomes of sends that an event loop has started.")
      .def(nb::init<>())
      .def(
          "fileno", [](const sent_queue& self) { return self.shared()->file(); },
          "Readable when there is something to take.")
      .def("take", &take, nb::sig("def take(self) -> list[leveret._structs.SendAnswer]"),
           "Returns the answers since the last call.");
}

}  // namespace leveret::bindings
