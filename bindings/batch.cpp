/// The jobs of a call of a Python batch task, for leveret._handlers.batches. All functions need the GIL.
#include <memory>
#include <stdexcept>
#include <string>
#include <tuple>
#include <vector>

#include "arguments.hpp"
#include "handlers.hpp"
#include "handlers/batch_call.hpp"
#include "watched.hpp"

namespace leveret::bindings {
namespace {

/// Valid until the attempt of its call has ended.
class running_batch {
 public:
  running_batch() {
    leveret_call* frame = nullptr;
    std::tie(handler_, frame) = running_call();
    if (frame == nullptr || !frame->batch) throw std::logic_error("this thread runs no call of a batch task");
    call_ = frame->batch;
    for (leveret_call* const job : call_->frames()) {
      argument_list arguments;
      binder bound(*handler_, *job->job, arguments);
      if (!bound.bind()) {
        refuse(*job, bound.why());
      } else if (arguments.size() != 1) {
        refuse(*job,
               "args: a job of a batch task has one argument, and this one has " + std::to_string(arguments.size()));
      } else {
        items_.append(nb::handle(arguments.at(0)));
        jobs_.push_back(job);
      }
    }
  }

  [[nodiscard]] nb::list take_items() { return std::exchange(items_, nb::list()); }
  [[nodiscard]] nb::list headers() const {
    nb::list all;
    for (const leveret_call* const job : jobs_) {
      const std::string json = job->job->headers ? core::to_json(*job->job->headers) : "{}";
      all.append(nb::bytes(json.data(), json.size()));
    }
    return all;
  }
  void end(const nb::list& values) {
    for (std::size_t i = 0; i < jobs_.size(); ++i) jobs_[i]->outcome = end_with(*handler_, jobs_[i], values[i]);
  }
  void fail(nb::handle error) {
    for (leveret_call* const job : jobs_) {
      job->outcome = end_with(*handler_, job, error);
      job->fails_with_call = true;
    }
  }

 private:
  void refuse(leveret_call& job, const std::string& why) const {
    tell_refused(handler_->name, job.job_id, core::kReasonBadArguments, why);
    job.failure = why;
    job.outcome = LEVERET_BAD_ARGUMENTS;
  }

  const python_handler* handler_ = nullptr;
  std::shared_ptr<core::batch_call> call_;
  std::vector<leveret_call*> jobs_;  // those whose argument fits
  nb::list items_;
};

}  // namespace

void init_batch(nb::module_& m) {
  nb::class_<running_batch>(m, "RunningBatch",
                            "The jobs of the call that this thread runs. Valid until its attempt ends.")
      .def(nb::init<>(), "Reads the arguments. A job whose argument does not fit is dead, and is left out.")
      .def("take_items", &running_batch::take_items, nb::sig("def take_items(self) -> list[typing.Any]"),
           "The argument of each job, once.")
      .def("headers", &running_batch::headers, nb::sig("def headers(self) -> list[bytes]"),
           "The headers of each job, as JSON.")
      .def("end", &running_batch::end, nb::arg("values"), nb::sig("def end(self, values: list[typing.Any]) -> None"),
           "Gives each job its result or its exception.")
      .def("fail", &running_batch::fail, nb::arg("error"), "The whole call has raised this.");
}

}  // namespace leveret::bindings
