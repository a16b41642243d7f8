#include "send_many.hpp"

#include <exception>
#include <leveret/error.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "bindings.hpp"
#include "codec/text_buffer.hpp"
#include "gil.hpp"
#include "message/ordered.hpp"
#include "sending/ordered_publisher.hpp"

namespace leveret::bindings {
namespace {

/// Lines are passed to the core in pieces of this size, so that releasing the GIL costs almost nothing for each job.
constexpr std::size_t kPiece = 64u << 10;

/// Returns None if there was no failure.
nb::object python_error_of(const std::exception_ptr& failure) {
  if (!failure) return nb::none();
  try {
    std::rethrow_exception(failure);
  } catch (...) {
    set_python_error();
  }
  const nb::python_error error;
  return nb::borrow(error.value());
}

/// A running send_many. Collects lines, and passes them on in pieces. Every call may wait, and releases the GIL for
/// that.
class batch {
 public:
  batch(std::shared_ptr<core::client> client, core::envelope e) : client_(std::move(client)) {
    attempt([&] { publisher_ = client_->start_batch(e); });
  }
  batch(const batch&) = delete;
  batch& operator=(const batch&) = delete;
  ~batch() {
    const gil_released released;
    publisher_.reset();
    client_.reset();
  }

  [[nodiscard]] core::text_buffer& lines() noexcept { return lines_; }
  [[nodiscard]] bool failed() const noexcept { return failure_ != nullptr; }

  /// Call this after adding a line to `lines`. Returns false if publishing has failed.
  bool added() {
    ++jobs_;
    return lines_.size() < kPiece || flush();
  }
  bool add_block(std::string_view block, std::uint32_t jobs) {
    return attempt([&] { publisher_->add_lines(block, jobs); });
  }
  bool flush() {
    if (jobs_ == 0) return !failed();
    const bool sent = attempt([&] { publisher_->add_lines(lines_.view(), jobs_); });
    lines_.clear();
    jobs_ = 0;
    return sent;
  }
  void finish() {
    if (flush()) attempt([&] { publisher_->finish(); });
  }

  /// ([(message id, jobs)…], the publishing error or None)
  [[nodiscard]] nb::tuple outcome() const {
    nb::list accepted;
    if (publisher_) {
      for (const core::published& message : publisher_->accepted())
        accepted.append(nb::make_tuple(lossy_text(message.id), message.jobs));
    }
    return nb::make_tuple(accepted, python_error_of(failure_));
  }

 private:
  template <class Function>
  bool attempt(Function&& function) {
    if (failure_) return false;
    const gil_released released;
    try {
      function();
      return true;
    } catch (...) {
      failure_ = std::current_exception();
      return false;
    }
  }

  std::shared_ptr<core::client> client_;
  std::unique_ptr<core::batch_publisher> publisher_;
  std::exception_ptr failure_;
  core::text_buffer lines_;
  std::uint32_t jobs_ = 0;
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
    Py_ssize_t size = 0;
    const char* text = PyUnicode_AsUTF8AndSize(fields.ptr(), &size);
    return text != nullptr &&
           writer.write(out, positional.ptr(), keywords.ptr(), {text, static_cast<std::size_t>(size)});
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

/// As `batch`, for jobs with ordering keys.
class keyed_batch {
 public:
  keyed_batch(std::shared_ptr<core::client> client, const core::envelope& e) : client_(std::move(client)) {
    attempt([&] { publisher_ = client_->start_ordered_batch(e); });
  }
  keyed_batch(const keyed_batch&) = delete;
  keyed_batch& operator=(const keyed_batch&) = delete;
  ~keyed_batch() {
    const gil_released released;
    publisher_.reset();
    client_.reset();
  }

  [[nodiscard]] core::text_buffer& lines() noexcept { return lines_; }
  [[nodiscard]] bool failed() const noexcept { return failure_ != nullptr; }
  /// Call this after adding a line to `lines`.
  void added(std::uint32_t shard) {
    ends_.push_back({shard, lines_.size()});
    if (lines_.size() >= kPiece) flush();
  }
  void finish() {
    if (flush()) attempt([&] { publisher_->finish(); });
  }
  /// Returns ([(message id, jobs)…], the place of each job, the publishing error or None, the number of accepted jobs
  /// behind the first one that was not). A place is a u32 with the message's index and a u32 with the line, in native
  /// byte order.
  [[nodiscard]] nb::tuple outcome() const {
    nb::list messages;
    core::ordered_batch::result accepted;
    if (publisher_) accepted = publisher_->accepted();
    for (const core::published& message : accepted.messages) {
      messages.append(nb::make_tuple(lossy_text(message.id), message.jobs));
    }
    static_assert(sizeof(core::ordered_batch::place) == 8);
    return nb::make_tuple(messages,
                          nb::bytes(reinterpret_cast<const char*>(accepted.jobs.data()), accepted.jobs.size() * 8),
                          python_error_of(failure_), accepted.accepted_behind);
  }

 private:
  bool flush() {
    const bool sent = attempt([&] {
      std::size_t start = 0;
      for (const auto& [shard, end] : ends_) {
        publisher_->add(shard, lines_.view().substr(start, end - start));
        start = end;
      }
    });
    lines_.clear();
    ends_.clear();
    return sent;
  }
  template <class Function>
  bool attempt(Function&& function) {
    if (failure_) return false;
    const gil_released released;
    try {
      function();
      return true;
    } catch (...) {
      failure_ = std::current_exception();
      return false;
    }
  }

  std::shared_ptr<core::client> client_;
  std::unique_ptr<core::ordered_batch> publisher_;
  std::exception_ptr failure_;
  core::text_buffer lines_;
  std::vector<std::pair<std::uint32_t, std::size_t>> ends_;  // for each line: its shard, and where it ends
};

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

}  // namespace

nb::object lossy_text(const std::string& utf8) {
  nb::object out = nb::steal(PyUnicode_DecodeUTF8(utf8.data(), static_cast<Py_ssize_t>(utf8.size()), "replace"));
  if (!out.is_valid()) throw nb::python_error();
  return out;
}

nb::tuple send_many(std::shared_ptr<core::client> client, const line_writer& writer, const nb::object& jobs,
                    const nb::object& args_type, const nb::object& sender, const core::envelope& e) {
  const nb::object iterator = nb::steal(PyObject_GetIter(jobs.ptr()));
  if (!iterator.is_valid()) throw nb::python_error();
  batch b(std::move(client), e);
  made_args args(args_type, sender);
  nb::object raised = nb::none();
  while (!b.failed()) {
    const nb::object item = nb::steal(PyIter_Next(iterator.ptr()));
    bool good = item.is_valid();
    if (!good && PyErr_Occurred() == nullptr) break;
    const std::size_t before = b.lines().size();
    good = good && write_item(writer, b.lines(), item.ptr(), args);
    // Checks for Ctrl-C, because iterators written in C never do.
    if (good && (b.lines().size() < kPiece || PyErr_CheckSignals() == 0)) {
      b.added();
      continue;
    }
    b.lines().truncate(before);  // a line that is not counted must not be sent
    const nb::python_error error;
    raised = nb::borrow(error.value());
    break;
  }
  b.finish();
  const nb::tuple outcome = b.outcome();
  return nb::make_tuple(outcome[0], outcome[1], raised);
}

nb::tuple send_many_keyed(std::shared_ptr<core::client> client, const line_writer& writer, const nb::object& jobs,
                          const nb::object& args_type, const nb::object& sender, const nb::object& key,
                          const core::envelope& e) {
  const nb::object iterator = nb::steal(PyObject_GetIter(jobs.ptr()));
  if (!iterator.is_valid()) throw nb::python_error();
  keyed_batch b(std::move(client), e);
  made_args args(args_type, sender);
  nb::object raised = nb::none();
  while (!b.failed()) {
    const nb::object item = nb::steal(PyIter_Next(iterator.ptr()));
    bool good = item.is_valid();
    if (!good && PyErr_Occurred() == nullptr) break;
    const std::size_t before = b.lines().size();
    // Writes the arguments first, so that the signature reports any error in them.
    good = good && write_item(writer, b.lines(), item.ptr(), args);
    std::optional<std::uint32_t> shard;
    if (good) shard = shard_of_item(key, item.ptr(), args);
    if (good && !shard) b.lines().truncate(before);
    if (shard && (b.lines().size() < kPiece || PyErr_CheckSignals() == 0)) {
      b.added(*shard);
      continue;
    }
    const nb::python_error error;
    raised = nb::borrow(error.value());
    break;
  }
  b.finish();
  const nb::tuple outcome = b.outcome();
  return nb::make_tuple(outcome[0], outcome[1], outcome[2], raised, outcome[3]);
}

nb::tuple send_blocks(std::shared_ptr<core::client> client, const nb::object& blocks, const core::envelope& e) {
  batch b(std::move(client), e);
  for (const nb::handle item : nb::borrow<nb::iterable>(blocks)) {
    const auto block = nb::cast<nb::bytes>(item[0]);
    if (!b.add_block({block.c_str(), block.size()}, nb::cast<std::uint32_t>(item[1]))) break;
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
  }
  b.finish();
  return b.outcome();
}

}  // namespace leveret::bindings
