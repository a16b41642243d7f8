#include "interrupts.hpp"

#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>
#include <pthread.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <ctime>
#include <future>
#include <memory>
#include <mutex>
#include <system_error>
#include <thread>
#include <vector>

#include "gil.hpp"

namespace leveret::bindings {

namespace {

/// Calls a function of leveret._handlers.interrupts on a new thread, with the argument unless that is empty.
void call_on_new_thread(const char* function, std::string_view argument) {
  std::thread([function, given = std::string(argument)] {
    with_gil([&] {
      try {
        const nb::object call = nb::module_::import_("leveret._handlers.interrupts").attr(function);
        given.empty() ? call() : call(given);
      } catch (nb::python_error& error) {
        error.discard_as_unraisable(function);
      }
    });
  }).detach();
}

/// The innermost frame of a thread, or None. No Python code runs here, so no other thread does.
nb::object frame_of(unsigned long ident) {
  const nb::handle current_frames = PySys_GetObject("_current_frames");  // documented, in spite of its name
  const bool collects = PyGC_Disable() != 0;
  const nb::object frames = nb::steal(PyObject_CallNoArgs(current_frames.ptr()));
  if (collects) PyGC_Enable();
  if (!frames.is_valid()) nb::raise_python_error();
  PyObject* const frame = PyDict_GetItem(frames.ptr(), nb::int_(ident).ptr());
  return frame == nullptr ? nb::none() : nb::borrow(frame);
}

}  // namespace

/// All threads that run handlers. It has its own lock, because threads end without the interpreter's lock.
struct interrupts {
  std::mutex mutex;
  std::vector<interruptible_thread*> threads;

  static interrupts& all() {
    static auto* const one = new interrupts;  // pools may outlive static objects
    return *one;
  }
  template <class Is>
  interruptible_thread* find(Is is) {
    const std::lock_guard<std::mutex> lock(mutex);
    const auto found = std::find_if(threads.begin(), threads.end(), is);
    return found == threads.end() ? nullptr : *found;
  }
  static interruptible_thread* running(std::string_view job) {
    return all().find([job](const interruptible_thread* each) { return each->job_ == job; });
  }

  /// Returns the thread's identity, or None if the job does not run on a thread of this process.
  static nb::object thread_of_job(const std::string& job) {
    const interruptible_thread* const thread = running(job);
    if (thread == nullptr) return nb::none();
    return nb::int_(thread->ident_);
  }
  static std::vector<std::string> jobs_on_threads() {
    const std::lock_guard<std::mutex> lock(all().mutex);
    std::vector<std::string> jobs;
    for (const interruptible_thread* each : all().threads) {
      if (!each->job_.empty()) jobs.emplace_back(each->job_);
    }
    return jobs;
  }
  static void raise_in_thread(unsigned long ident, nb::handle error) {
    interruptible_thread* const thread =
        all().find([ident](const interruptible_thread* each) { return each->ident_ == ident; });
    if (thread == nullptr) {
      PyThreadState_SetAsyncExc(ident, error.is_none() ? nullptr : error.ptr());
    } else if (error.is_none()) {
      thread->withdraw();
    } else {
      thread->raise(error.ptr());
    }
  }
  static bool raise_at(unsigned long ident, nb::handle frame, nb::handle error, const std::string& job) {
    if (!frame_of(ident).is(frame)) return false;
    if (!job.empty() && (running(job) == nullptr || running(job)->ident_ != ident)) return false;
    raise_in_thread(ident, error);
    return true;
  }
  /// Makes the thread that takes signals run Python code, which lets other threads have the interpreter's lock. Some C
  /// code, such as that of regular expressions, keeps the lock but checks for signals. Call it without the lock.
  ///
  /// It does so only if the thread has computed since `used`, its processor time at the last call: a signal would end a
  /// system call in which it waits.
  static void nudge(int signal, std::optional<timespec>& used) {
    const std::lock_guard<std::mutex> lock(all().mutex);
    for (const interruptible_thread* each : all().threads) {
      const auto thread = static_cast<pthread_t>(each->ident_);
      clockid_t clock{};
      timespec now{};
      if (!each->by_signal_ || pthread_getcpuclockid(thread, &clock) != 0 || clock_gettime(clock, &now) != 0) continue;
      const std::optional<timespec> before = std::exchange(used, now);
      if (before && (before->tv_sec != now.tv_sec || before->tv_nsec != now.tv_nsec)) pthread_kill(thread, signal);
    }
  }
  static void use_signals() { this_interruptible().by_signal_ = true; }
  static nb::object take_raised() {
    interruptible_thread& thread = this_interruptible();
    return thread.raised_ == nullptr ? nb::none() : nb::steal(std::exchange(thread.raised_, nullptr));
  }
};

namespace {

/// The highest real-time signal, which other programs are not known to use.
int interrupt_signal() { return SIGRTMAX; }

/// After this time without the interpreter's lock, a handler probably keeps it. Before, no signal disturbs a handler.
constexpr std::chrono::milliseconds kLockPatience{150};
constexpr std::chrono::milliseconds kNudgeEvery{10};
constexpr std::chrono::seconds kStackPatience{2};

/// Shared with a thread that may wait for the interpreter's lock forever.
struct stack_search {
  std::promise<std::optional<std::string>> found;
  std::atomic<bool> begun{false};
  std::atomic<bool> nudged{false};

  void run(const std::string& job) {
    begun = true;
    try {
      // Reading source files would give up the lock many times.
      const nb::object stack = nb::module_::import_("leveret._handlers.stacks").attr("stack_of")(job, !nudged);
      found.set_value(nb::cast<std::string>(stack));
    } catch (nb::python_error& error) {
      error.discard_as_unraisable("leveret._handlers.stacks.stack_of");
      found.set_value(std::nullopt);
    }
  }
};

}  // namespace

interruptible_thread::interruptible_thread() : ident_(PyThread_get_thread_ident()) {
  const std::lock_guard<std::mutex> lock(interrupts::all().mutex);
  interrupts::all().threads.push_back(this);
}

interruptible_thread::~interruptible_thread() {
  auto& threads = interrupts::all().threads;
  const std::lock_guard<std::mutex> lock(interrupts::all().mutex);
  threads.erase(std::remove(threads.begin(), threads.end(), this), threads.end());
}

void interruptible_thread::raise(PyObject* error) {
  Py_INCREF(error);
  Py_XDECREF(std::exchange(raised_, error));
  if (by_signal_) {
    pthread_kill(static_cast<pthread_t>(ident_), interrupt_signal());
  } else {
    PyThreadState_SetAsyncExc(ident_, error);
  }
}

void interruptible_thread::withdraw() noexcept {
  if (!by_signal_) PyThreadState_SetAsyncExc(ident_, nullptr);
  Py_XDECREF(std::exchange(raised_, nullptr));
}

void interrupt_job(std::string_view job_id) { call_on_new_thread(job_id.empty() ? "cut_off" : "cancel", job_id); }

std::optional<std::string> stack_of_job(std::string_view job_id) {
  const auto search = std::make_shared<stack_search>();
  std::future<std::optional<std::string>> found = search->found.get_future();
  try {
    std::thread([search, job = std::string(job_id)] { with_gil([&] { search->run(job); }); }).detach();
  } catch (const std::system_error&) {  // no more threads
    return std::nullopt;
  }
  const auto deadline = std::chrono::steady_clock::now() + kStackPatience;
  std::optional<timespec> used;
  for (auto wait = kLockPatience; found.wait_for(wait) != std::future_status::ready; wait = kNudgeEvery) {
    if (std::chrono::steady_clock::now() >= deadline) return std::nullopt;
    if (!search->begun) search->nudged = true;
    if (search->nudged) interrupts::nudge(interrupt_signal(), used);
  }
  return found.get();
}

void init_interrupts(nb::module_& m) {
  m.attr("INTERRUPT_SIGNAL") = interrupt_signal();
  m.def("thread_of_job", &interrupts::thread_of_job, nb::arg("job"),
        nb::sig("def thread_of_job(job: str) -> int | None"),
        "Returns the identity of the thread that runs a job, or None if no thread runs it.");
  m.def("jobs_on_threads", &interrupts::jobs_on_threads, "Returns the ids of the jobs that threads run now.");
  m.def("frame_of", &frame_of, nb::arg("thread"), nb::sig("def frame_of(thread: int) -> typing.Any"),
        "Returns the innermost frame of a thread, or None.");
  m.def("raise_at", &interrupts::raise_at, nb::arg("thread"), nb::arg("frame").none(), nb::arg("error"), nb::arg("job"),
        nb::sig("def raise_at(thread: int, frame: object, error: type[BaseException], job: str) -> bool"),
        "Raises an exception in a thread if it is still in this frame, and in this job unless that is empty.");
  m.def("raise_in_thread", &interrupts::raise_in_thread, nb::arg("thread"), nb::arg("error").none(),
        nb::sig("def raise_in_thread(thread: int, error: type[BaseException] | None) -> None"),
        "Raises an exception in a thread. None withdraws an exception that has not been raised yet.");
  m.def(
      "interrupt_by_signal", &interrupts::use_signals, nb::sig("def interrupt_by_signal() -> None"),
      "Makes INTERRUPT_SIGNAL deliver the exceptions for this thread. The signal's handler must call take_interrupt.");
  m.def("take_interrupt", &interrupts::take_raised, nb::sig("def take_interrupt() -> type[BaseException] | None"),
        "Returns the exception that interrupts this thread's job, and forgets it.");
}

}  // namespace leveret::bindings
