/// Sends many jobs together, for Python.
#include <exception>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "client_handle.hpp"
#include "codec/text_buffer.hpp"
#include "gil.hpp"
#include "message/ordered.hpp"
#include "sending/once_publisher.hpp"
#include "sending/ordered_publisher.hpp"
#include "signature.hpp"

namespace leveret::bindings {
namespace {

/// Lines are passed to the core in pieces of this size, so that releasing the GIL costs almost nothing for each job.
constexpr std::size_t kPiece = 64u << 10;

/// A running send_many. Collects lines, and passes them on in pieces. Every call may wait, and releases the GIL for
/// that.
class batch {
 public:
  batch(const client_handle& through, const timed_envelope& e, bool ordered) : through_(through) {
    state_->client = through.get();
    attempt([ordered, to = e.now()](state& s) {
      if (ordered) {
        s.ordered = s.client->start_ordered_batch(to);
      } else {
        s.plain = s.client->start_batch(to);
      }
    });
  }
  batch(const batch&) = delete;
  batch& operator=(const batch&) = delete;
  ~batch() {
    const gil_released released;
    state_.reset();
  }

  [[nodiscard]] core::text_buffer& lines() noexcept { return state_->lines; }
  [[nodiscard]] bool failed() const noexcept { return state_->failure != nullptr; }

  /// Call this after adding a line to `lines`. Only an ordered batch uses `shard`.
  void added(std::uint32_t shard) {
    state& s = *state_;
    ++s.jobs;
    if (s.ordered) s.ends.emplace_back(shard, s.lines.size());
    if (s.lines.size() >= kPiece) attempt(&flush);
  }
  /// Not for an ordered batch.
  void add_block(std::string_view block, std::uint32_t jobs) {
    attempt([block = std::string(block), jobs](state& s) { s.plain->add_lines(block, jobs); });
  }

  /// Waits for the broker, and returns a `SentMany`.
  [[nodiscard]] nb::object finish(nb::handle raised) {
    attempt([](state& s) {
      if (s.jobs > 0) flush(s);
      if (s.plain) s.plain->finish();
      if (s.ordered) s.ordered->finish();
    });
    const state& s = *state_;
    core::ordered_batch::result accepted;
    nb::object places = nb::none();
    if (s.plain) accepted.messages = s.plain->accepted();
    if (s.plain) accepted.accepted_behind = s.plain->accepted_behind();
    if (s.ordered) {
      accepted = s.ordered->accepted();
      static_assert(sizeof(core::ordered_batch::place) == 8);
      places = nb::bytes(accepted.jobs.data(), accepted.jobs.size() * 8);
    }
    return struct_class("SentMany")(messages_to_python(accepted.messages), python_error_of(s.failure), raised,
                                    accepted.accepted_behind, places);
  }

 private:
  /// Shared with the function that waits: see `client_handle::wait_for`.
  struct state {
    std::shared_ptr<core::client> client;
    std::unique_ptr<core::batch_publisher> plain;
    std::unique_ptr<core::ordered_batch> ordered;  // in place of `plain`
    std::exception_ptr failure;
    core::text_buffer lines;
    std::uint32_t jobs = 0;
    std::vector<std::pair<std::uint32_t, std::size_t>> ends;  // for each ordered line: its shard, and where it ends
  };

  static void flush(state& s) {
    if (s.plain) s.plain->add_lines(s.lines.view(), s.jobs);
    std::size_t start = 0;
    for (const auto& [shard, end] : s.ends) {
      s.ordered->add(shard, s.lines.view().substr(start, end - start));
      start = end;
    }
    s.lines.clear();
    s.ends.clear();
    s.jobs = 0;
  }
  /// Does nothing after the first failure.
  template <class Function>
  void attempt(Function function) {
    if (failed()) return;
    through_.wait_for([s = state_, function = std::move(function)] {
      try {
        function(*s);
      } catch (...) {
        s->failure = std::current_exception();
      }
    });
  }

  const client_handle& through_;
  std::shared_ptr<state> state_ = std::make_shared<state>();
};

/// The attribute names of the object that `task.args` returns. Never freed, because they are needed for every job.
struct args_names {
  PyObject* positional = PyUnicode_InternFromString("positional");
  PyObject* keywords = PyUnicode_InternFromString("keywords");
  PyObject* fields = PyUnicode_InternFromString("_fields");
  PyObject* sender = PyUnicode_InternFromString("sender");
  PyObject* accept = PyUnicode_InternFromString("accept");
};

const args_names& names() {
  static const args_names all;
  return all;
}

/// Invalid if a Python error is set.
nb::object attribute(PyObject* item, PyObject* name) { return nb::steal(PyObject_GetAttr(item, name)); }

/// Knows the objects that `task.args` returns, and which of them a sender accepts.
class made_args {
 public:
  made_args(const nb::object& type, const nb::object& sender) : type_(type), sender_(sender), accepted_(sender) {}

  [[nodiscard]] bool include(PyObject* item) const noexcept {
    return reinterpret_cast<PyObject*>(Py_TYPE(item)) == type_.ptr();
  }
  /// False if a Python error is set: the arguments are those of another task, or have options of their own.
  [[nodiscard]] bool accept(PyObject* item) {
    nb::object made_by = attribute(item, names().sender);
    if (!made_by.is_valid()) return false;
    if (made_by.is(accepted_) || made_by.is_none()) return true;
    const nb::object done =
        nb::steal(PyObject_CallMethodObjArgs(sender_.ptr(), names().accept, made_by.ptr(), nullptr));
    if (!done.is_valid()) return false;
    accepted_ = std::move(made_by);  // mostly the next ones have the same
    return true;
  }

 private:
  nb::handle type_;
  nb::handle sender_;
  nb::object accepted_;
};

/// Writes the job for an item of send_many's iterable: a tuple, or the object that `task.args` returns. Its `fields`
/// are additional members of the line.
bool write_item(const line_writer& writer, core::text_buffer& out, PyObject* item, made_args& args) {
  if (Py_TYPE(item) == &PyTuple_Type) return writer.write(out, item, nullptr);
  if (args.include(item)) {
    if (!args.accept(item)) return false;
    const nb::object positional = attribute(item, names().positional);
    const nb::object keywords = attribute(item, names().keywords);
    const nb::object fields = attribute(item, names().fields);
    if (!positional.is_valid() || !keywords.is_valid() || !fields.is_valid()) return false;
    return writer.write(out, positional.ptr(), keywords.ptr(), fields.ptr());
  }
  if (PyTuple_Check(item)) {
    // A named tuple is a tuple of arguments too. Its own methods are not called.
    return writer.write(out, item, nullptr);
  }
  const nb::object type = nb::steal(PyType_GetName(Py_TYPE(item)));
  if (!type.is_valid()) return false;
  PyErr_Format(
      PyExc_TypeError,
      "cannot send \"%s\": each job must be a tuple of arguments or %s.args(...), not %U; for one argument write (x,)",
      writer.sig().task.c_str(), writer.sig().task.c_str(), type.ptr());
  return false;
}

/// The shard of a job in send_many's iterable. Calls `key` with the job's arguments to get the text of the key.
std::optional<std::uint32_t> shard_of_item(const nb::object& key, PyObject* item, const made_args& args) {
  nb::object positional = nb::borrow(item);
  nb::object keywords = nb::dict();
  if (args.include(item)) {
    positional = attribute(item, names().positional);
    keywords = attribute(item, names().keywords);
    if (!positional.is_valid() || !keywords.is_valid()) return std::nullopt;
  }
  const nb::object found =
      nb::steal(PyObject_CallFunctionObjArgs(key.ptr(), positional.ptr(), keywords.ptr(), nullptr));
  if (!found.is_valid()) return std::nullopt;
  Py_ssize_t size = 0;
  const char* utf8 = PyUnicode_AsUTF8AndSize(found.ptr(), &size);
  if (utf8 == nullptr) return std::nullopt;
  return core::shard_of({utf8, static_cast<std::size_t>(size)});
}

nb::object send_many(const client_handle& self, const line_writer& writer, const nb::object& jobs,
                     const timed_envelope& e, const nb::object& args_type, const nb::object& sender,
                     const nb::object& key) {
  const nb::object iterator = nb::iter(jobs);
  const bool ordered = !key.is_none();
  batch b(self, e, ordered);
  made_args args(args_type, sender);
  while (!b.failed()) {
    const nb::object item = nb::steal(PyIter_Next(iterator.ptr()));
    if (!item.is_valid() && PyErr_Occurred() == nullptr) break;
    const std::size_t before = b.lines().size();
    std::optional<std::uint32_t> shard;
    // The arguments come before the key, so that the signature reports any error in them.
    if (item.is_valid() && write_item(writer, b.lines(), item.ptr(), args)) {
      shard = ordered ? shard_of_item(key, item.ptr(), args) : 0;
    }
    // Checks for Ctrl-C, because iterators written in C never do.
    if (!shard || (b.lines().size() >= kPiece && PyErr_CheckSignals() != 0)) {
      b.lines().truncate(before);  // a line that is not counted must not be sent
      const nb::python_error error;
      return b.finish(error.value());
    }
    b.added(*shard);
  }
  return b.finish(nb::none());
}

/// A running send_in_order. Shared with the function that waits: see `client_handle::wait_for`.
struct strict_batch {
  explicit strict_batch(std::shared_ptr<core::client> through) : client(std::move(through)), jobs(*client) {}

  template <class Function>
  void attempt(const Function& function) {
    try {
      function();
    } catch (const std::exception&) {
      failure = std::current_exception();
    }
  }

  std::shared_ptr<core::client> client;
  core::once_batch jobs;
  std::exception_ptr failure;
};

nb::object send_in_order(const client_handle& self, const nb::iterable& jobs, nb::typed<nb::set, int> duplicates) {
  const nb::object iterator = nb::iter(jobs);
  const auto all = std::make_shared<strict_batch>(self.get());
  nb::object raised = nb::none();
  while (!all->failure) {
    const nb::object job = nb::steal(PyIter_Next(iterator.ptr()));
    if (!job.is_valid()) {
      if (PyErr_Occurred() != nullptr) raised = nb::borrow(nb::python_error().value());
      self.wait_for([all] { all->attempt([&] { all->jobs.finish(); }); });
      break;
    }
    self.wait_for(
        [all, line = std::string(bytes_view(nb::cast<nb::bytes>(job[0]))),
         to = nb::cast<const timed_envelope&>(job[1]).now()] { all->attempt([&] { all->jobs.add(to, line); }); });
  }
  const core::once_batch::result sent = all->jobs.accepted();
  for (const std::size_t place : sent.duplicates) duplicates.add(place);
  return struct_class("SentMany")(messages_to_python(sent.messages), python_error_of(all->failure), raised,
                                  sent.accepted_behind);
}

nb::object send_blocks(const client_handle& self, const nb::iterable& blocks, const timed_envelope& e) {
  batch b(self, e, false);
  for (const nb::handle block : blocks) {
    b.add_block(bytes_view(nb::cast<nb::bytes>(block[0])), nb::cast<std::uint32_t>(block[1]));
    if (b.failed()) break;
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
  }
  return b.finish(nb::none());
}

}  // namespace

nb::list messages_to_python(const std::vector<core::published>& messages) {
  nb::list out;
  for (const core::published& message : messages) out.append(nb::make_tuple(lossy_text(message.id), message.jobs));
  return out;
}

void init_send_many(nb::class_<client_handle>& client) {
  client.def("send_many", &send_many, nb::arg("writer"), nb::arg("jobs"), nb::arg("envelope"), nb::arg("args_type"),
             nb::arg("sender"), nb::arg("key").none(),
             nb::sig("def send_many(self, writer: LineWriter, jobs: object, envelope: Envelope, args_type: type, "
                     "sender: object, key: object) -> leveret._structs.SentMany"),
             "Publishes jobs: tuples, or objects of `args_type`. Calls `sender.accept` if another sender made those. "
             "`key(args, kwargs)` returns a job's ordering key; None if the jobs are not ordered.");
  client.def("send_in_order", &send_in_order, nb::arg("jobs"), nb::arg("duplicates"),
             nb::sig("def send_in_order(self, jobs: collections.abc.Iterable[tuple[bytes, Envelope]], "
                     "duplicates: set[int]) -> leveret._structs.SentMany"),
             "Publishes the lines of jobs in strict order. `duplicates` gets the places of those that were there.");
  client.def("send_blocks", &send_blocks, nb::arg("blocks"), nb::arg("envelope"),
             nb::sig("def send_blocks(self, blocks: collections.abc.Iterable[tuple[bytes, int]], envelope: Envelope) "
                     "-> leveret._structs.SentMany"),
             "Publishes blocks of checked lines, each line ended by a newline, with their number.");
}

}  // namespace leveret::bindings
