/// How a handler can end an attempt without returning.
///
/// If a handler returns, the job has succeeded. If it throws, the attempt has failed: the job is retried up to
/// `max_retries` times with growing delays, and is then dead with the text of `what()`. The functions here end an
/// attempt in other ways.
#pragma once

#include <chrono>
#include <cstdint>
#include <leveret/version.hpp>
#include <memory>
#include <string>
#include <utility>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// Thrown by `reject`. It is not a std::exception, so that a handler's own `catch (const std::exception&)` does not
/// catch it.
struct rejected {
  std::string why;
};

class args;

/// Thrown by `retry_after`. It is not a std::exception either.
struct retry_requested {
  std::string why;
  std::chrono::milliseconds delay;
  bool charged = true;
  std::shared_ptr<const args> others{};  // for the next attempt; null: the same arguments
  bool holds_limit = false;
};

namespace detail {

/// A type of its own, so that `retry_requested` keeps its layout for code that was built with earlier headers.
struct named_hold : retry_requested {
  std::string limit;
};

/// Whole milliseconds, rounded up, from 0 to a century. Accepts floating-point durations too.
template <class Rep, class Period>
[[nodiscard]] std::chrono::milliseconds to_milliseconds(std::chrono::duration<Rep, Period> duration) {
  constexpr std::int64_t kCentury = 3'155'760'000'000;
  const auto exact = std::chrono::duration<long double, std::milli>(duration).count();
  if (!(exact > 0)) return std::chrono::milliseconds(0);
  if (exact >= static_cast<long double>(kCentury)) return std::chrono::milliseconds(kCentury);
  const auto whole = static_cast<std::int64_t>(exact);
  return std::chrono::milliseconds(static_cast<long double>(whole) < exact ? whole + 1 : whole);
}

}  // namespace detail

/// Ends the job for good: it is dead immediately, with the text `why`, and kept for inspection. Call it from a handler,
/// on the handler's thread.
[[noreturn]] inline void reject(std::string why) {
  throw rejected{std::move(why)};  // NOLINT(bugprone-std-exception-baseclass): said at the type
}

/// Ends this attempt, and asks for another one after `delay` (rounded up to milliseconds). It counts as a retry: after
/// `max_retries` the job is dead, with the text `why`. If `charged` is false it does not count, for handlers that only
/// wait for their turn. Call it from a handler, on the handler's thread.
template <class Rep, class Period>
[[noreturn]] void retry_after(std::chrono::duration<Rep, Period> delay,
                              std::string why = "the handler asked for a retry", bool charged = true) {
  // NOLINTNEXTLINE(bugprone-std-exception-baseclass): said at the type
  throw retry_requested{std::move(why), detail::to_milliseconds(delay), charged};
}

/// As `retry_after`, for a refusal such as HTTP 429: no other job with the same keys of the task's rates starts before
/// `delay` is over either.
template <class Rep, class Period>
[[noreturn]] void hold_limit(std::chrono::duration<Rep, Period> delay, std::string why = "the handler holds its limit",
                             bool charged = true) {
  // NOLINTNEXTLINE(bugprone-std-exception-baseclass): said at the type
  throw retry_requested{std::move(why), detail::to_milliseconds(delay), charged, {}, true};
}

/// The same, but it holds only the rates with the name `limit`. A limit without a name has that of its task. If the
/// task has no such rate, only this job waits, and the worker logs a warning.
template <class Rep, class Period>
[[noreturn]] void hold_limit(std::string limit, std::chrono::duration<Rep, Period> delay,
                             std::string why = "the handler holds its limit", bool charged = true) {
  // NOLINTNEXTLINE(bugprone-std-exception-baseclass): said at the type
  throw detail::named_hold{{std::move(why), detail::to_milliseconds(delay), charged, {}, true}, std::move(limit)};
}

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
