/// Sends jobs from C++.
///
///     #include <leveret/producer.hpp>
///
///     leveret::producer producer("sqlite:///jobs.db");
///     std::string id = producer.send("resize", "a.png", leveret::arg("width") = 80);
///     double scaled = producer.task("scale").send<double>(2, 3).result(std::chrono::seconds(30));
///     auto work = producer.task("work").max_retries(5);
///     work.send_many(std::vector<std::tuple<int, int>>{{1, 7}, {2, 7}});
///     producer.task("book").key("ann").send("ann", 5);                    // after earlier jobs with this key
///     producer.task("ship").idempotency_key("order 17").send(17);         // only once, however often it is sent
///
/// A program must be linked with libleveret (`leveret config --cflags --libs`). A plugin uses the worker that loaded
/// it.
#pragma once

#include <chrono>
#include <cstdint>
#include <leveret/args.hpp>
#include <leveret/job.hpp>
#include <leveret/library.hpp>
#include <leveret/outcome.hpp>
#include <map>
#include <memory>
#include <optional>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// The jobs of a `send_many`. It stores only a message id and a number of jobs for each message, so that a million jobs
/// need little memory. For jobs with ordering keys it also stores where each job is, because they are spread over
/// several messages at a time.
class LEVERET_VISIBLE_TYPE sent_jobs {
 public:
  struct LEVERET_VISIBLE_TYPE message {
    std::string id;
    std::uint32_t jobs;
  };

  [[nodiscard]] LEVERET_HIDDEN std::size_t size() const noexcept { return size_; }
  /// The id of job `index`, in the given order. Throws std::out_of_range. It searches the list of messages.
  [[nodiscard]] LEVERET_HIDDEN std::string id(std::size_t index) const {
    if (index >= size_) throw std::out_of_range("only " + std::to_string(size_) + " jobs were sent");
    if (!places_.empty()) {
      return messages_[places_[index].message].id + "/" + std::to_string(places_[index].line);
    }
    std::size_t before = 0;
    for (const message& each : messages_) {
      if (index < before + each.jobs) return each.id + "/" + std::to_string(index - before + 1);
      before += each.jobs;
    }
    return {};
  }
  [[nodiscard]] LEVERET_HIDDEN const std::vector<message>& messages() const noexcept { return messages_; }

  LEVERET_HIDDEN void append(std::string_view id, std::uint32_t jobs) {
    messages_.push_back({std::string(id), jobs});
    size_ += jobs;
  }
  /// Adds the place of the next job: the index of its message, and its line. For jobs with ordering keys.
  LEVERET_HIDDEN void append_place(std::size_t index, std::uint32_t line) {
    places_.push_back({static_cast<std::uint32_t>(index), line});
    size_ = places_.size();
  }

 private:
  struct place {
    std::uint32_t message;
    std::uint32_t line;
  };
  std::vector<message> messages_;
  std::vector<place> places_;
  std::size_t size_ = 0;
};

/// How long `unique_until` reserves a key.
enum class until {
  start = LEVERET_UNTIL_START,  ///< until the job's handler is about to begin
  end = LEVERET_UNTIL_END       ///< until the job has ended; a retry does not count as an end
};

enum class priority { low, normal, high };

/// `send_many` has failed. All jobs in `accepted` are stored durably. If the code is `unknown_outcome`, the next ones
/// may have been stored too. Later ones were not sent. Jobs with ordering keys or idempotency keys do not all wait for
/// each other; then the text says how many were sent behind the one that failed.
class send_many_error : public error {
 public:
  send_many_error(errc code, const std::string& text, sent_jobs accepted)
      : error(code, text), accepted_(std::make_shared<const sent_jobs>(std::move(accepted))) {}
  [[nodiscard]] const sent_jobs& accepted() const noexcept { return *accepted_; }

 private:
  std::shared_ptr<const sent_jobs> accepted_;  // shared, so that copying the exception cannot throw
};

namespace detail {

/// The text of a key, as in Python: a string is used unchanged, and an integer has decimal digits.
template <class K>
std::string key_text(const K& key) {
  if constexpr (std::is_convertible_v<const K&, std::string_view>) {
    return std::string(static_cast<std::string_view>(key));
  } else {
    static_assert(kIsInteger<K>, "leveret: a key is a string or an integer");
    return std::to_string(key);
  }
}

/// A text for the C ABI, without data if there is none.
inline leveret_string said(const std::optional<std::string>& text) noexcept {
  return text ? leveret_string{text->data(), text->size()} : leveret_string{nullptr, 0};
}

/// A priority for the C ABI, without data for the normal one.
inline leveret_string said(priority level) noexcept {
  if (level == priority::normal) return {nullptr, 0};
  return level == priority::high ? leveret_string{"high", 4} : leveret_string{"low", 3};
}

/// The default for the first template argument of a send. A type in its place is the type of the result.
enum class untyped { yes };

struct producer_deleter {
  const leveret_library* library;
  void operator()(leveret_producer* open) const { library->close(open); }
};

}  // namespace detail

/// A task as a producer sees it: its name, and how to send its jobs. Cheap to copy. Keeps its producer open.
/// Thread-safe after the settings are made.
class LEVERET_VISIBLE_TYPE task_sender {
  // How to add a row to a batch. Defined here because the return types are deduced.
  [[nodiscard]] LEVERET_HIDDEN auto by_options() const {
    return [this](leveret_batch* batch, const auto& /*row*/, leveret_string args, leveret_string kwargs) {
      return library_->add(batch, args, kwargs);
    };
  }
  template <class KeyOf>
  [[nodiscard]] LEVERET_HIDDEN auto by_key(KeyOf& key_of) const {
    return [this, &key_of](leveret_batch* batch, const auto& row, leveret_string args, leveret_string kwargs) {
      const std::string key = detail::key_text(key_of(row));
      return library_->add_keyed(batch, {key.data(), key.size()}, args, kwargs);
    };
  }

 public:
  LEVERET_HIDDEN task_sender(std::shared_ptr<leveret_producer> producer, const leveret_library& library,
                             std::string task)
      : producer_(std::move(producer)), library_(&library), task_(std::move(task)) {}

  /// The queue for the jobs. Default: `native`.
  LEVERET_HIDDEN task_sender& queue(std::string name) {
    queue_ = std::move(name);
    return *this;
  }
  /// How often a failed job is retried. Default: the limit of the task or the worker. Throws std::invalid_argument if
  /// negative.
  LEVERET_HIDDEN task_sender& max_retries(int count) {
    if (count < 0) throw std::invalid_argument("max_retries must be 0 or more");
    max_retries_ = count;
    return *this;
  }
  /// Workers get the job only after this time. Rounded up to milliseconds.
  template <class Rep, class Period>
  LEVERET_HIDDEN task_sender& delay(std::chrono::duration<Rep, Period> time) {
    delay_ = detail::to_milliseconds(time);
    return *this;
  }
  /// Jobs with the same key run one after another in the order sent, whatever the number of workers. The same as
  /// `ordered=True, key=…` in Python, and in one order with jobs that Python sends with this key. A string or an
  /// integer.
  template <class K>
  LEVERET_HIDDEN task_sender& key(const K& key) {
    key_ = detail::key_text(key);
    return *this;
  }
  /// A job with a `key` begins only when the one before it has ended, also after retries, and keys never wait for each
  /// other. The same as `ordered="strict"` in Python. Not with a delay or a priority.
  LEVERET_HIDDEN task_sender& strict_order() {
    strict_ = true;
    return *this;
  }
  /// If the task already has a job with this key that was sent within the window, `send` stores nothing, and returns
  /// the id of that job. A string or an integer, with at most 255 bytes.
  template <class K>
  LEVERET_HIDDEN task_sender& idempotency_key(const K& key) {
    idempotency_key_ = detail::key_text(key);
    return *this;
  }
  /// How long an idempotency key is reserved after sending. Default: a day. Rounded up to milliseconds. Throws
  /// std::invalid_argument unless it is more than 0.
  template <class Rep, class Period>
  LEVERET_HIDDEN task_sender& idempotency_window(std::chrono::duration<Rep, Period> time) {
    idempotency_window_ = more_than_nothing("idempotency_window", detail::to_milliseconds(time));
    return *this;
  }
  /// The same, but the key is reserved only until the first job begins or ends, and at most for the window. Without a
  /// key, jobs with the same arguments, given in the same way, count as the same.
  LEVERET_HIDDEN task_sender& unique_until(until end) noexcept {
    until_ = static_cast<std::int32_t>(end);
    return *this;
  }
  /// Spreads the queue's messages over this number of queues at the broker, from 1 to 256, for more messages than one
  /// queue can handle. Each of them is a FIFO queue, but the whole is not. Workers detect the number. Call this after
  /// `queue`, with the same number in all programs. Jobs with an ordering key stay in order. The same as `shards=` in
  /// Python.
  LEVERET_HIDDEN task_sender& shards(std::uint32_t number) {
    if (number < 1) throw std::invalid_argument("a queue has 1 to 256 shards, not 0");
    shards_ = number;
    return *this;
  }
  /// Adds a header, such as the tenant. The handler reads it with `context.header(name)`, or in Python with
  /// `current_job().headers`. Accepts all types of arguments. Throws std::invalid_argument for other values.
  template <class T>
  LEVERET_HIDDEN task_sender& header(std::string_view name, const T& value) {
    headers_[std::string(name)] = detail::argument_writer::text(*library_, value);
    return *this;
  }
  /// An attempt that takes longer is killed with its process. Default: the task's limit. Rounded up to milliseconds.
  /// Throws std::invalid_argument unless it is more than 0.
  template <class Rep, class Period>
  LEVERET_HIDDEN task_sender& hard_limit(std::chrono::duration<Rep, Period> time) {
    hard_limit_ = more_than_nothing("hard_limit", detail::to_milliseconds(time));
    return *this;
  }
  /// The job expires if it has not started within this time after sending. Throws as hard_limit does.
  template <class Rep, class Period>
  LEVERET_HIDDEN task_sender& expires(std::chrono::duration<Rep, Period> time) {
    expires_ = more_than_nothing("expires", detail::to_milliseconds(time));
    return *this;
  }
  /// Chooses the job's id, such as "order-17", with which `producer.job<T>("order-17")` and `leveret jobs` find it.
  /// Until the job has ended, a second send returns the same job, if the broker supports idempotency keys. Not for
  /// `send_many`.
  LEVERET_HIDDEN task_sender& id(std::string chosen) {
    id_ = std::move(chosen);
    return *this;
  }
  /// Jobs with a high priority start before other waiting jobs, and those with a low priority after them. Not for jobs
  /// with an ordering key.
  LEVERET_HIDDEN task_sender& priority(leveret::priority level) noexcept {
    priority_ = level;
    return *this;
  }
  /// Stores results, so that other programs can look them up by the job's id, if the broker supports that. Default:
  /// false.
  LEVERET_HIDDEN task_sender& keep_results(bool wanted = true) {
    keep_results_ = wanted;
    return *this;
  }

  // NOLINTBEGIN(modernize-use-nodiscard): many senders never ask for the id

  /// Sends one job, and waits until it is stored durably. Returns its id, or the id of the job that already existed.
  /// leveret/kinds.hpp lists the types of arguments. Positional ones come first, then named ones:
  /// `leveret::arg("width") = 80`. Blocks for at most the publish deadline (30 s). Throws std::invalid_argument
  /// (nothing was sent), broker_unavailable, publish_refused, publish_unknown, closed; and unsupported for an
  /// idempotency key on a broker that cannot store keys (RabbitMQ without a store).
  template <detail::untyped = detail::untyped::yes, class... A>
  LEVERET_HIDDEN std::string send(const A&... args) const {
    detail::argument_writer written(*library_);
    written.write(args...);
    const std::string said = headers();
    const leveret_send_options how = options(said);
    leveret_string id{};
    detail::check(*library_, library_->send(producer_.get(), &how, written.args(), written.kwargs(), &id));
    return {id.data, id.size};
  }

  /// Sends one job with a result of type T: `send<double>(2, 3).result(timeout)`. With `void`, the program waits only
  /// for the end. Throws as `send` does.
  template <class T, class... A>
  LEVERET_HIDDEN job<T> send(const A&... args) const {
    detail::argument_writer written(*library_);
    written.write(args...);
    const std::string said = headers();
    const leveret_send_options how = options(said);
    leveret_jobs* sent = nullptr;
    detail::check(*library_, library_->send_for_result(producer_.get(), &how, written.args(), written.kwargs(), &sent));
    return {std::make_shared<detail::sent_handle>(producer_, *library_, sent), 0};
  }

  /// Sends one job for each element of `rows`. A std::tuple or std::pair has all arguments of a job; any other element
  /// is its only argument. Packs jobs into messages, sends each message when it is full, keeps a limited number in
  /// memory, and waits until all are stored durably. Jobs with `unique_until` have a message each. The same idempotency
  /// key for all of them is refused. Throws send_many_error, also for an element without a JSON form, and
  /// std::invalid_argument for invalid options.
  template <detail::untyped = detail::untyped::yes, class Range>
  LEVERET_HIDDEN sent_jobs send_many(Range&& rows) const {
    const std::string said = headers();
    return send_rows(rows, options(said), by_options());
  }
  /// The same with an ordering key for each job: `key_of(row)` returns a string or an integer.
  template <detail::untyped = detail::untyped::yes, class Range, class KeyOf>
  LEVERET_HIDDEN sent_jobs send_many(Range&& rows, KeyOf&& key_of) const {
    const std::string said = headers();
    leveret_send_options how = options(said);
    how.ordered = 1;
    return send_rows(rows, how, by_key(key_of));
  }
  /// The same with results of type T: `for (T each : task.send_many<T>(rows).results(timeout))`.
  template <class T, class Range>
  LEVERET_HIDDEN jobs<T> send_many(Range&& rows) const {
    const std::string said = headers();
    leveret_send_options how = options(said);
    how.want_results = LEVERET_WANT_HERE;
    std::shared_ptr<const detail::sent_handle> sent;
    send_rows(rows, how, by_options(), &sent);
    return jobs<T>(std::move(sent));
  }
  template <class T, class Range, class KeyOf>
  LEVERET_HIDDEN jobs<T> send_many(Range&& rows, KeyOf&& key_of) const {
    const std::string said = headers();
    leveret_send_options how = options(said);
    how.ordered = 1;
    how.want_results = LEVERET_WANT_HERE;
    std::shared_ptr<const detail::sent_handle> sent;
    send_rows(rows, how, by_key(key_of), &sent);
    return jobs<T>(std::move(sent));
  }

  // NOLINTEND(modernize-use-nodiscard)

 private:
  LEVERET_HIDDEN static std::chrono::milliseconds more_than_nothing(const char* what, std::chrono::milliseconds time) {
    if (time.count() > 0) return time;
    throw std::invalid_argument(std::string(what) + " must be more than 0 seconds");
  }
  /// `awaited` gets the jobs whose results are needed.
  template <class Range, class Add>
  LEVERET_HIDDEN sent_jobs send_rows(Range& rows, const leveret_send_options& how, const Add& add,
                                     std::shared_ptr<const detail::sent_handle>* awaited = nullptr) const {
    detail::argument_writer written(*library_);
    leveret_batch* begun = nullptr;
    detail::check(*library_, library_->begin_batch(producer_.get(), &how, &begun));
    const std::unique_ptr<leveret_batch, void (*)(leveret_batch*)> batch(begun, library_->end_batch);
    int code = 0;
    std::string text;
    for (const auto& row : rows) {
      try {
        write_row(written, row);
        code = add(begun, row, written.args(), written.kwargs());
      } catch (const std::invalid_argument& wrong) {
        code = static_cast<int>(errc::invalid_argument);
        text = wrong.what();
      }
      if (code != 0) break;
    }
    if (code != 0 && text.empty()) text = detail::last_error(*library_);
    // Also after an invalid row. Earlier jobs are sent, and the error says how many.
    if (const int finished = library_->finish(begun); finished != 0 && code == 0) {
      code = finished;
      text = detail::last_error(*library_);
    }
    const sent_jobs sent = accepted(begun);
    if (code == 0 && awaited != nullptr) {
      leveret_jobs* all = nullptr;
      detail::check(*library_, library_->jobs_of(begun, &all));
      *awaited = std::make_shared<const detail::sent_handle>(producer_, *library_, all);
    }
    if (code == 0) return sent;
    std::string after = "after " + std::to_string(sent.size()) + " jobs";
    if (const std::uint64_t behind = library_->accepted_behind(begun); behind != 0) {
      after += ", and " + std::to_string(behind) + " behind the one that failed";
    }
    throw send_many_error(static_cast<errc>(code), after + ": " + text, sent);
  }
  [[nodiscard]] LEVERET_HIDDEN sent_jobs accepted(leveret_batch* batch) const {
    sent_jobs sent;
    leveret_string id{};
    std::uint32_t jobs = 0;
    for (std::size_t i = 0; library_->accepted(batch, i, &id, &jobs) != 0; ++i) sent.append({id.data, id.size}, jobs);
    std::size_t message = 0;
    std::uint32_t line = 0;
    for (std::size_t i = 0; library_->place(batch, i, &message, &line) != 0; ++i) sent.append_place(message, line);
    return sent;
  }
  template <class Row>
  LEVERET_HIDDEN static void write_row(detail::argument_writer& written, const Row& row) {
    if constexpr (detail::is_tuple<Row>::value) {
      std::apply([&](const auto&... each) { written.write(each...); }, row);
    } else {
      written.write(row);
    }
  }
  [[nodiscard]] LEVERET_HIDDEN std::string headers() const {
    std::string text;
    for (const auto& [name, value] : headers_) {
      text += text.empty() ? '{' : ',';
      detail::append_quoted(text, name);
      (text += ':') += value;
    }
    return text.empty() ? text : text + '}';
  }
  /// Refers to this object and to `headers`, which must outlive the result.
  [[nodiscard]] LEVERET_HIDDEN leveret_send_options options(const std::string& headers) const noexcept {
    leveret_send_options how{};
    how.size = sizeof how;
    how.task = {task_.data(), task_.size()};
    how.queue = {queue_.data(), queue_.size()};
    how.max_retries = max_retries_;
    how.want_results = keep_results_ ? 1 : 0;
    how.delay_ms = delay_.count();
    how.ordered = key_ ? 1 : 0;
    how.key = detail::said(key_);
    how.idempotency_key = detail::said(idempotency_key_);
    how.idempotency_window_ms = idempotency_window_.count();
    how.unique_until = until_;
    how.shards = shards_;
    how.headers = {headers.data(), headers.size()};
    how.hard_limit_ms = hard_limit_.count();
    how.expires_ms = expires_.count();
    how.id = detail::said(id_);
    how.priority = detail::said(priority_);
    how.strict = strict_ ? 1 : 0;
    return how;
  }

  std::shared_ptr<leveret_producer> producer_;
  const leveret_library* library_;
  std::string task_;
  std::string queue_;
  std::int32_t max_retries_ = -1;
  bool keep_results_ = false;
  bool strict_ = false;
  std::chrono::milliseconds delay_{0};
  std::optional<std::string> key_;
  std::optional<std::string> idempotency_key_;
  std::chrono::milliseconds idempotency_window_{0};  // a day
  std::int32_t until_ = LEVERET_UNTIL_WINDOW;
  std::uint32_t shards_ = 1;
  std::map<std::string, std::string> headers_;  // each value is JSON
  std::chrono::milliseconds hard_limit_{0};     // the task's limit
  std::chrono::milliseconds expires_{0};        // does not expire
  std::optional<std::string> id_;
  leveret::priority priority_ = leveret::priority::normal;
};

/// A connection to a broker for sending jobs. Thread-safe. Its destructor closes it when no task_sender of it exists
/// any more, and waits up to 5 s for jobs that are being sent.
class LEVERET_VISIBLE_TYPE producer {
 public:
  /// Connects to `sqlite:///PATH`, `postgresql://HOST/DATABASE` or `amqp://HOST`. If `url` is empty, to LEVERET_URL, or
  /// else to `leveret.db` next to the nearest pyproject.toml, or in this directory. Blocks until connected (at most 10
  /// s). Throws std::invalid_argument, broker_unavailable, unsupported.
  LEVERET_HIDDEN explicit producer(std::string_view url = {}) : library_(&detail::need_library()) {
    leveret_producer* opened = nullptr;
    detail::check(*library_, library_->open({url.data(), url.size()}, &opened));
    open_.reset(opened, detail::producer_deleter{library_});
  }

  [[nodiscard]] LEVERET_HIDDEN task_sender task(std::string name) const { return {open_, *library_, std::move(name)}; }
  // NOLINTBEGIN(modernize-use-nodiscard): as above

  /// The same as task(name).send(args…).
  template <detail::untyped = detail::untyped::yes, class... A>
  LEVERET_HIDDEN std::string send(std::string_view name, const A&... args) const {
    return task(std::string(name)).send(args...);
  }
  template <class T, class... A>
  LEVERET_HIDDEN leveret::job<T> send(std::string_view name, const A&... args) const {
    return task(std::string(name)).template send<T>(args...);
  }
  /// The same as task(name).send_many(rows).
  template <detail::untyped = detail::untyped::yes, class Range>
  LEVERET_HIDDEN sent_jobs send_many(std::string_view name, Range&& rows) const {
    return task(std::string(name)).send_many(rows);
  }
  template <class T, class Range>
  LEVERET_HIDDEN jobs<T> send_many(std::string_view name, Range&& rows) const {
    return task(std::string(name)).template send_many<T>(rows);
  }

  // NOLINTEND(modernize-use-nodiscard)

  /// A job by its id, whichever program sent it. Its result is available only if it was sent with results. Throws
  /// std::invalid_argument for an invalid id, and unsupported if the broker does not store results (RabbitMQ without a
  /// store).
  template <class T>
  [[nodiscard]] LEVERET_HIDDEN leveret::job<T> job(std::string_view id) const {
    leveret_jobs* found = nullptr;
    detail::check(*library_, library_->find_job(open_.get(), {id.data(), id.size()}, &found));
    return {std::make_shared<detail::sent_handle>(open_, *library_, found), 0};
  }

 private:
  const leveret_library* library_;
  std::shared_ptr<leveret_producer> open_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
