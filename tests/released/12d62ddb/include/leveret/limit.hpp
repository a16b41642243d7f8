/// Limits over all workers: how many jobs of a task run at the same time, or start in a span of time.
#pragma once

#include <chrono>
#include <cstdint>
#include <leveret/binding.hpp>
#include <leveret/outcome.hpp>
#include <stdexcept>
#include <string>
#include <utility>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// A limit for `task_options::limit`. A job that waits for it has no thread.
///
///     at_most(2).key("customer")                              // running at the same time, for each customer
///     at_most(100).per(std::chrono::minutes(1)).name("api")   // starts in any minute, with other tasks
class at_most {
 public:
  /// From 1 to 1,000,000,000 jobs.
  explicit at_most(std::int64_t jobs) : jobs_(jobs) {}

  /// Counts the attempts that start in any such span, instead of the jobs that run. At most 366 days. Throws
  /// std::invalid_argument unless it is more than 0.
  template <class Rep, class Period>
  at_most& per(std::chrono::duration<Rep, Period> span) {
    per_ms_ = detail::to_milliseconds(span).count();
    if (per_ms_ > 0) return *this;
    throw std::invalid_argument("the span of a limit must be more than 0 seconds");
  }
  /// The limit holds for each value of the argument with this name, and the values take turns.
  at_most& key(std::string argument) { return set(key_, "key", std::move(argument)); }
  /// The same for a header, instead of `key`. Jobs without it share one limit.
  at_most& header(std::string called) { return set(header_, "header", std::move(called)); }
  /// Counts the number in the argument with this name, instead of jobs. A job that costs more than the limit is dead.
  at_most& cost(std::string argument) { return set(cost_, "cost", std::move(argument)); }
  /// Tasks that give the same name and span share one limit, also with Python tasks. By default it is the task's name.
  at_most& name(std::string called) { return set(name_, "name", std::move(called)); }

 private:
  friend class task_options;

  at_most& set(std::string& member, const char* what, std::string text) {
    if (text.empty()) throw std::invalid_argument(std::string("the ") + what + " of a limit must not be empty");
    member = std::move(text);
    return *this;
  }

  /// An element of `limits` in the task's signature.
  [[nodiscard]] std::string describe_json(const std::string& task, const detail::parameter_list& parameters,
                                          const leveret_host* host) const {
    std::string text = "{\"most\":" + std::to_string(jobs_);
    if (per_ms_ != 0) text += ",\"per_ms\":" + std::to_string(per_ms_);
    for (const auto& [member, value] : {std::pair("key", &key_), {"header", &header_}, {"name", &name_}}) {
      if (value->empty()) continue;
      detail::append_quoted(text.append(",\"").append(member).append("\":"), *value);
    }
    if (!key_.empty()) text += parameters.describe_value(task, "key", key_, host);
    if (!cost_.empty()) {
      detail::append_quoted(text.append(",\"cost\":{\"name\":"), cost_);
      text += parameters.describe_value(task, "cost", cost_, host) + '}';
    }
    return text + '}';
  }

  std::int64_t jobs_;
  std::int64_t per_ms_ = 0;
  std::string key_;
  std::string header_;
  std::string name_;
  std::string cost_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
