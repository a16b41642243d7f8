/// Sent jobs: their results, state and end.
///
///     leveret::job<double> job = producer.task("scale").send<double>(2, 3);
///     double scaled = job.result(std::chrono::seconds(30));
///
///     for (double each : producer.task("scale").send_many<double>(rows).results(std::chrono::minutes(5))) sum += each;
#pragma once

#include <leveret/library.h>

#include <chrono>
#include <cstdint>
#include <iterator>
#include <leveret/args.hpp>
#include <leveret/decode.hpp>
#include <leveret/library.hpp>
#include <leveret/outcome.hpp>
#include <memory>
#include <optional>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// A job has ended without a result. The base of job_dead, job_expired and job_cancelled.
class job_failed : public error {
 public:
  job_failed(const std::string& text, std::string id) : error(errc::job_failed, text), id_(std::move(id)) {}
  [[nodiscard]] const std::string& id() const noexcept { return id_; }

 private:
  std::string id_;
};

/// The job has failed for good. It is kept for inspection: `leveret dead show ID`, `leveret dead replay ID`.
class job_dead : public job_failed {
 public:
  job_dead(const std::string& text, std::string id, std::string_view reason, std::string_view failure,
           std::uint32_t attempts)
      : job_failed(text, std::move(id)), reason_(reason), message_(failure), attempts_(attempts) {
    // In every language, an exception's text starts with its type, and ends with a trace.
    const std::size_t end = message_.find("\n\nTraceback (most recent call last):");
    if (end == std::string::npos) return;
    trace_ = message_.substr(end + 2);
    message_.resize(end);
    const std::size_t colon = message_.find(": ");
    type_ = message_.substr(0, colon);
    message_.erase(0, colon == std::string::npos ? colon : colon + 2);
  }
  /// For example `exception`, `rejected`, `time_limit`, `crashed`, `bad_arguments`.
  [[nodiscard]] const std::string& reason() const noexcept { return reason_; }
  /// The type of the last exception from the handler. Empty if there was no exception.
  [[nodiscard]] const std::string& type() const noexcept { return type_; }
  /// The text of the exception or of another failure.
  [[nodiscard]] const std::string& message() const noexcept { return message_; }
  /// Where the exception was thrown, with its causes. Empty if there was no exception.
  [[nodiscard]] const std::string& trace() const noexcept { return trace_; }
  [[nodiscard]] std::uint32_t attempts() const noexcept { return attempts_; }

 private:
  std::string reason_;
  std::string type_;
  std::string message_;
  std::string trace_;
  std::uint32_t attempts_;
};

/// No worker started the job in time.
class job_expired : public job_failed {
 public:
  using job_failed::job_failed;
};
class job_cancelled : public job_failed {
 public:
  using job_failed::job_failed;
};

/// The progress that a job's handler has reported.
struct job_progress {
  std::optional<double> fraction;  ///< from 0 to 1; nullopt if unknown
  std::string text;
};

namespace detail {

inline std::string last_error(const leveret_library& library) {
  const leveret_string text = library.last_error();
  return {text.data, text.size};
}

/// Throws the error for a failed call of the library.
inline void check(const leveret_library& library, int code) {
  if (code != 0) throw_error(static_cast<errc>(code), last_error(library));
}

/// The common part of the jobs of one send. Keeps their connection open.
class sent_handle {
 public:
  sent_handle(std::shared_ptr<leveret_producer> producer, const leveret_library& library, leveret_jobs* jobs)
      : producer_(std::move(producer)), library_(&library), jobs_(jobs, library.delete_jobs) {}

  [[nodiscard]] std::size_t size() const { return library_->count_jobs(jobs_.get()); }
  [[nodiscard]] std::string id(std::size_t index) const {
    leveret_string text{};
    check(*library_, library_->id_of_job(jobs_.get(), index, &text));
    return {text.data, text.size};
  }
  [[nodiscard]] std::string state(std::size_t index) const {
    leveret_string text{};
    check(*library_, library_->state_of_job(jobs_.get(), index, &text));
    return {text.data, text.size};
  }
  [[nodiscard]] std::optional<job_progress> progress(std::size_t index) const {
    double fraction = -1;
    leveret_string text{};
    check(*library_, library_->progress_of_job(jobs_.get(), index, &fraction, &text));
    if (text.data == nullptr) return std::nullopt;
    job_progress told{std::nullopt, std::string(text.data, text.size)};
    if (fraction >= 0) told.fraction = fraction;
    return told;
  }
  // NOLINTNEXTLINE(modernize-use-nodiscard): not everybody asks
  bool cancel(std::size_t index, bool terminate) const {
    int at_once = 0;
    check(*library_, library_->cancel_job(jobs_.get(), index, terminate ? 1 : 0, &at_once));
    return at_once != 0;
  }
  template <class V>
  void tell(std::size_t index, std::string_view name, const V& value) const {
    const std::string text = argument_writer::text(*library_, value);
    check(*library_, library_->tell_job(jobs_.get(), index, {name.data(), name.size()}, {text.data(), text.size()}));
  }
  [[nodiscard]] leveret_ended wait(std::size_t index, std::int64_t timeout_ms) const {
    leveret_ended ended{};
    check(*library_, library_->wait_for_job(jobs_.get(), index, timeout_ms, &ended));
    return ended;
  }

  /// The result of a job that must end within `left_ms`. `timeout_ms` is the caller's full timeout, for the error.
  template <class T>
  [[nodiscard]] T result(std::size_t index, std::int64_t left_ms, std::int64_t timeout_ms) const {
    const leveret_ended ended = wait(index, left_ms);
    if (ended.end != LEVERET_END_SUCCEEDED) throw_end(index, ended, timeout_ms);
    if constexpr (!std::is_void_v<T>) return read_result<T>(index, ended.result);
  }

 private:
  template <class T>
  [[nodiscard]] T read_result(std::size_t index, leveret_string text) const {
    static_assert(!std::is_same_v<T, std::string_view>, "leveret: a view would outlive the result: use a std::string");
    leveret_value value{};
    check(*library_, library_->read_value(text, &value));
    reader in{library_->host(), nullptr, library_};
    slot<T> out{};
    if (read(in, value, out)) return std::move(value_in(out));
    in.why.in_root("result");
    throw std::invalid_argument("the result of job \"" + id(index) + "\" is of another type: " + in.why.text());
  }

  [[noreturn]] void throw_end(std::size_t index, const leveret_ended& ended, std::int64_t timeout_ms) const {
    const std::string job = id(index);
    const std::string named = "job \"" + job + "\"";
    const auto attempts = [&] {
      return std::to_string(ended.attempts) + (ended.attempts == 1 ? " attempt" : " attempts");
    };
    const std::string_view failure(ended.error.data, ended.error.size);
    if (ended.end == LEVERET_END_CANCELLED) throw job_cancelled(named + " was cancelled", job);
    if (ended.end == LEVERET_END_EXPIRED) {
      throw job_expired(named + " expired " +
                            (ended.attempts == 0 ? "before a worker took it"
                                                 : "after " + attempts() + ", the last of which failed: ") +
                            std::string(failure),
                        job);
    }
    if (ended.end == LEVERET_END_DEAD) {
      const std::string_view reason(ended.reason.data, ended.reason.size);
      std::string text = named + " is dead after " + attempts() + ": " + std::string(reason);
      if (!failure.empty()) (text += ": ") += failure;
      throw job_dead(text, job, reason, failure, ended.attempts);
    }
    const leveret_string why = library_->why_missing(jobs_.get());
    throw timed_out("no result of " + named + " within " + std::to_string(timeout_ms) + " ms" +
                    std::string(why.data, why.size));
  }

  std::shared_ptr<leveret_producer> producer_;
  const leveret_library* library_;
  std::shared_ptr<leveret_jobs> jobs_;
};

/// The time that several results share.
class countdown {
 public:
  explicit countdown(std::int64_t ms) : ms_(ms), end_(clock::now() + std::chrono::milliseconds(ms < 0 ? 0 : ms)) {}
  [[nodiscard]] std::int64_t all() const noexcept { return ms_; }
  [[nodiscard]] std::int64_t left() const {
    if (ms_ < 0) return ms_;
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(end_ - clock::now()).count();
    return left < 0 ? 0 : left;
  }

 private:
  using clock = std::chrono::steady_clock;
  std::int64_t ms_;  // less than 0: no limit
  clock::time_point end_;
};

constexpr std::int64_t kForever = -1;

}  // namespace detail

/// A sent job whose handler returns a T (void: nothing, or a result that is not needed). Cheap to copy. Any thread may
/// use it.
template <class T>
class LEVERET_VISIBLE_TYPE job {
 public:
  LEVERET_HIDDEN job(std::shared_ptr<const detail::sent_handle> sent, std::size_t index)
      : sent_(std::move(sent)), index_(index) {}

  [[nodiscard]] LEVERET_HIDDEN std::string id() const { return sent_->id(index_); }

  /// Waits for the result. Throws job_dead, job_expired or job_cancelled if the job ended without one; timed_out if it
  /// has not ended in time (it may still end later); std::invalid_argument if the result is not a T; not_found if no
  /// result can come any more, as from every wait; broker_unavailable.
  template <class Rep, class Period>
  LEVERET_HIDDEN T result(std::chrono::duration<Rep, Period> timeout) const {
    const std::int64_t ms = detail::to_milliseconds(timeout).count();
    return sent_->template result<T>(index_, ms, ms);
  }
  /// Waits without a limit.
  LEVERET_HIDDEN T result() const { return sent_->template result<T>(index_, detail::kForever, detail::kForever); }

  /// Waits until the job has ended in any way. Returns false if it has not ended in time.
  template <class Rep, class Period>
  [[nodiscard]] LEVERET_HIDDEN bool wait_for(std::chrono::duration<Rep, Period> timeout) const {
    return sent_->wait(index_, detail::to_milliseconds(timeout).count()).end != LEVERET_NOT_ENDED;
  }
  /// Cancels the job. It does not start any more. A running handler sees `context.cancelled()`; with `terminate`, its
  /// process is killed. Returns true if the job was waiting and has ended.
  // NOLINTNEXTLINE(modernize-use-nodiscard): not everybody asks
  LEVERET_HIDDEN bool cancel(bool terminate = false) const { return sent_->cancel(index_, terminate); }
  /// Gives the job a value, which its Python handler gets from `job.receive(name)`. The value is kept if the job does
  /// not wait for it yet, and the first one wins.
  template <class V>
  LEVERET_HIDDEN void tell(std::string_view name, const V& value) const {
    sent_->tell(index_, name, value);
  }
  /// `scheduled`, `queued`, `parked` or `running`; `succeeded`, `dead`, `expired` or `cancelled`; `pending` if the
  /// broker does not know more; `unknown` if the broker does not know the job. Does not wait.
  [[nodiscard]] LEVERET_HIDDEN std::string state() const { return sent_->state(index_); }
  /// The last progress that the handler reported with `context.set_progress`.
  [[nodiscard]] LEVERET_HIDDEN std::optional<job_progress> progress() const { return sent_->progress(index_); }

 private:
  std::shared_ptr<const detail::sent_handle> sent_;
  std::size_t index_;
};

/// The results of many jobs in the order sent, for one loop. Each is returned as soon as it is available.
template <class T>
class LEVERET_VISIBLE_TYPE job_results {
 public:
  /// Jobs without results have no values to iterate over.
  using value_type = std::conditional_t<std::is_void_v<T>, std::monostate, T>;

  class LEVERET_VISIBLE_TYPE iterator {
   public:
    using iterator_category = std::input_iterator_tag;
    using value_type = typename job_results::value_type;
    using difference_type = std::ptrdiff_t;
    using pointer = const value_type*;
    using reference = const value_type&;

    LEVERET_HIDDEN iterator() = default;
    LEVERET_HIDDEN iterator(const job_results& of, std::size_t index) : of_(&of), index_(index) { read(); }
    LEVERET_HIDDEN reference operator*() const noexcept { return *value_; }
    LEVERET_HIDDEN pointer operator->() const noexcept { return &*value_; }
    LEVERET_HIDDEN iterator& operator++() {
      ++index_;
      read();
      return *this;
    }
    LEVERET_HIDDEN void operator++(int) { ++*this; }
    LEVERET_HIDDEN friend bool operator==(const iterator& a, const iterator& b) noexcept { return a.at() == b.at(); }
    LEVERET_HIDDEN friend bool operator!=(const iterator& a, const iterator& b) noexcept { return a.at() != b.at(); }

   private:
    [[nodiscard]] LEVERET_HIDDEN std::size_t at() const noexcept { return of_ == nullptr ? SIZE_MAX : index_; }
    LEVERET_HIDDEN void read() {
      if (index_ >= of_->size_) {
        of_ = nullptr;
      } else if constexpr (std::is_void_v<T>) {
        of_->sent_->template result<T>(index_, of_->time_.left(), of_->time_.all());
        value_.emplace();
      } else {
        value_ = of_->sent_->template result<T>(index_, of_->time_.left(), of_->time_.all());
      }
    }

    const job_results* of_ = nullptr;
    std::size_t index_ = 0;
    std::optional<value_type> value_;  // none: at the end
  };

  LEVERET_HIDDEN job_results(std::shared_ptr<const detail::sent_handle> sent, std::int64_t timeout_ms)
      : sent_(std::move(sent)), size_(sent_->size()), time_(timeout_ms) {}

  /// Waits for the first result. It throws as job<T>::result does, and so does `++`.
  [[nodiscard]] LEVERET_HIDDEN iterator begin() const { return iterator(*this, 0); }
  [[nodiscard]] LEVERET_HIDDEN iterator end() const noexcept { return iterator(); }

 private:
  std::shared_ptr<const detail::sent_handle> sent_;
  std::size_t size_;
  detail::countdown time_;
};

/// The jobs of one `send_many`, in the order sent. Cheap to copy. Any thread may use it.
template <class T>
class LEVERET_VISIBLE_TYPE jobs {
 public:
  LEVERET_HIDDEN explicit jobs(std::shared_ptr<const detail::sent_handle> sent)
      : sent_(std::move(sent)), size_(sent_->size()) {}

  [[nodiscard]] LEVERET_HIDDEN std::size_t size() const noexcept { return size_; }
  [[nodiscard]] LEVERET_HIDDEN bool empty() const noexcept { return size_ == 0; }
  /// Throws std::out_of_range.
  [[nodiscard]] LEVERET_HIDDEN job<T> operator[](std::size_t index) const {
    if (index >= size_) throw std::out_of_range("only " + std::to_string(size_) + " jobs were sent");
    return job<T>(sent_, index);
  }

  /// All results, for a `for` loop. The timeout is for all of them together. The loop throws as job<T>::result does, at
  /// the first job without a result. To continue behind it, ask each job for its own result.
  template <class Rep, class Period>
  [[nodiscard]] LEVERET_HIDDEN job_results<T> results(std::chrono::duration<Rep, Period> timeout) const {
    return job_results<T>(sent_, detail::to_milliseconds(timeout).count());
  }
  /// Waits without a limit.
  [[nodiscard]] LEVERET_HIDDEN job_results<T> results() const { return job_results<T>(sent_, detail::kForever); }

 private:
  std::shared_ptr<const detail::sent_handle> sent_;
  std::size_t size_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
