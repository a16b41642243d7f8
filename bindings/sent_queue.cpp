#include "sent_queue.hpp"

#include <sys/eventfd.h>
#include <unistd.h>

#include <cerrno>
#include <system_error>
#include <utility>

namespace leveret::bindings {

core::published place_of(const core::sent_job& sent) {
  if (sent.existing.empty()) return sent.message;
  return {sent.existing.substr(0, sent.existing.rfind('/')), 0};
}

std::int64_t line_of(const core::sent_job& sent) {
  const std::int64_t line = sent.line;
  return sent.existing.empty() ? line : -line;
}

sent_queue::content::content() : file_(::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {
  if (file_ < 0) throw std::system_error(errno, std::generic_category(), "cannot send from an event loop: eventfd");
}

sent_queue::content::~content() { ::close(file_); }

void sent_queue::content::put(answer a) {
  const std::lock_guard<std::mutex> lock(mutex_);
  answers_.push_back(std::move(a));
  if (answers_.size() > 1) return;  // the loop has already been woken
  const std::uint64_t one = 1;
  // It fails only if the counter is at its maximum, which also wakes the loop.
  [[maybe_unused]] const ssize_t written = ::write(file_, &one, sizeof one);
}

std::vector<sent_queue::answer> sent_queue::content::take() {
  const std::lock_guard<std::mutex> lock(mutex_);
  std::uint64_t count = 0;
  [[maybe_unused]] const ssize_t got = ::read(file_, &count, sizeof count);
  return std::exchange(answers_, {});
}

namespace {

/// [(ticket, message id, line, jobs of the message, error or None)…]
nb::list take(const sent_queue& self) {
  nb::list out;
  for (const sent_queue::answer& a : self.shared()->take()) {
    const core::published at = place_of(a.job);
    out.append(nb::make_tuple(a.ticket, nb::str(at.id.c_str(), at.id.size()), line_of(a.job), at.jobs,
                              python_error_of(a.failed)));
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
      .def("take", &take, nb::sig("def take(self) -> list[tuple[int, str, int, int, Exception | None]]"),
           "Returns (ticket, message id, line, jobs of the message, error) for each outcome since the last call.");
}

}  // namespace leveret::bindings
