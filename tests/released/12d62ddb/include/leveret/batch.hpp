/// Batch tasks: jobs are sent one by one, and reach the handler together.
#pragma once

#include <chrono>
#include <cstdint>
#include <exception>
#include <leveret/handler.hpp>
#include <stdexcept>
#include <string>
#include <utility>
#include <variant>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// When a call of a batch task begins, for `task_set::add_batch`: `batch(64).wait(50ms).group_by("tenant")`.
class batch {
 public:
  /// The most jobs in a call, from 1 to 10,000.
  explicit batch(std::int64_t size) : size_(size) {}

  /// How long a job waits for others, at most 10 minutes. Default: 50 ms.
  template <class Rep, class Period>
  batch& wait(std::chrono::duration<Rep, Period> time) {
    wait_ms_ = detail::to_milliseconds(time).count();
    return *this;
  }
  /// The jobs of a call have the same value in this field of their argument.
  batch& group_by(std::string field) {
    if (field.empty()) throw std::invalid_argument("the field by which a batch is grouped must not be empty");
    group_by_ = std::move(field);
    return *this;
  }

 private:
  friend class task_set;

  /// The member `batch` of the task's signature.
  [[nodiscard]] std::string describe_json(const std::string& task, const detail::task_base& about) const {
    std::string text = ",\"batch\":{\"size\":" + std::to_string(size_) + ",\"wait_ms\":" + std::to_string(wait_ms_);
    if (group_by_.empty()) return text + '}';
    detail::append_quoted(text.append(",\"group_by\":{\"name\":"), group_by_);
    return text + about.parameters.describe_value(task, "group", group_by_, about.host) + "}}";
  }

  std::int64_t size_;
  std::int64_t wait_ms_ = 50;
  std::string group_by_;
};

/// An element of what the handler of a batch task returns, if single jobs can fail. The exception ends only its job, as
/// if a handler had thrown it: `std::make_exception_ptr(leveret::rejected{"empty"})`, or `std::current_exception()`.
template <class T>
using or_error = std::variant<T, std::exception_ptr>;

namespace detail {

/// The argument of one job.
template <class Takes>
struct batch_argument {
  static_assert(always_false<Takes>::value, "leveret: the handler of a batch task takes one std::vector");
};
template <class P>
struct batch_argument<parameters<P>> {
  using type = typename std::decay_t<P>::value_type;
  static_assert(std::is_same_v<std::decay_t<P>, std::vector<type>>,
                "leveret: the handler of a batch task takes one std::vector");
};

/// The result of one job.
template <class Returns>
struct batch_result {
  static_assert(std::is_void_v<Returns>, "leveret: the handler of a batch task returns a std::vector, or nothing");
  using type = void;
};
template <class T>
struct batch_result<std::vector<T>> {
  using type = T;
};
template <class T>
struct batch_result<std::vector<or_error<T>>> {
  using type = T;
};

template <class T>
leveret_outcome write_job(const task_base& task, leveret_call* job, const T& result) {
  writer out{task.host, job};
  return write<T>(out, result) ? LEVERET_SUCCEEDED : refuse_result(out);
}
template <class T>
leveret_outcome write_job(const task_base& task, leveret_call* job, const or_error<T>& result) {
  if (result.index() == 0) return write_job(task, job, std::get<0>(result));
  if (std::get<1>(result) == nullptr) {
    return end(task.host, job, LEVERET_BAD_RESULT,
               "result: an empty std::exception_ptr; return a value or an exception");
  }
  std::rethrow_exception(std::get<1>(result));
}

/// Ends one job as `step` says, or with its exception. A job for which it returns nullopt goes on.
template <class Step>
void for_job(const task_base& task, leveret_call* job, const Step& step) {
  try {
    if (const std::optional<leveret_outcome> outcome = step()) task.host->end_job(job, *outcome);
  } catch (...) {
    task.host->end_job(job, end_by_exception(task.host, job, task.rules));
  }
}

/// Runs one call, as `run` does one attempt.
template <class Handler>
leveret_outcome run_batch(const task_base& task, leveret_call* call, Handler& handler) noexcept {
  using takes = typename signature_of<Handler>::takes;
  using returns = typename signature_of<Handler>::result;
  using argument = typename batch_argument<takes>::type;
  constexpr bool kContext = signature_of<Handler>::kContext;
  constexpr auto kOne = std::make_index_sequence<1>();
  try {
    std::size_t count = 0;
    leveret_call* const* const all = task.host->batch_jobs(call, &count);
    std::vector<leveret_call*> jobs;
    std::tuple<std::vector<argument>> values;
    for (std::size_t i = 0; i < count; ++i) {
      for_job(task, all[i], [&]() -> std::optional<leveret_outcome> {
        std::tuple<slot<argument>> one{};
        reader in{task.host, all[i]};
        if (!read_arguments(in, task.parameters, one, kOne)) return refuse_arguments(in);
        std::get<0>(values).push_back(std::move(value_in(std::get<0>(one))));
        jobs.push_back(all[i]);
        return std::nullopt;
      });
    }
    if (jobs.empty()) return LEVERET_SUCCEEDED;
    context about(task.host, call, task.rules.soft_end());
    if constexpr (std::is_void_v<returns>) {
      invoke<Handler, kContext>(handler, about, values, takes(), kOne);
    } else {
      const returns results = invoke<Handler, kContext>(handler, about, values, takes(), kOne);
      if (results.size() != jobs.size()) {
        return end(task.host, call, LEVERET_FAILED,
                   "cannot end the call of a batch task: it got " + std::to_string(jobs.size()) +
                       " jobs, and returned " + std::to_string(results.size()) +
                       " results; return one for each job, in their order");
      }
      for (std::size_t i = 0; i < jobs.size(); ++i) {
        const typename returns::value_type& result = results[i];
        for_job(task, jobs[i], [&] { return std::optional(write_job(task, jobs[i], result)); });
      }
    }
    return LEVERET_SUCCEEDED;
  } catch (const leveret_thrown&) {
    return LEVERET_FAILED;  // never reached, as in `run`
  } catch (...) {
    return end_by_exception(task.host, call, task.rules);
  }
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
