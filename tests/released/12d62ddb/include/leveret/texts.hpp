/// Values that are strings in JSON: bytes, paths, durations and times, in the same form as Python's `bytes`, `Path`,
/// `timedelta` and `datetime` (contracts/README.md), and a hook for a program's own types.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <leveret/base64.hpp>
#include <leveret/version.hpp>
#include <limits>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// Specialise this to convert a type to another one that leveret/kinds.hpp lists.
///
///     template <>
///     struct leveret::conversion<money> {
///       static std::string to(const money& value) { return value.text(); }
///       static money from(const std::string& text) { return money(text); }  // may throw a std::exception
///     };
template <class T>
struct conversion;

namespace detail {

template <class T, class = void>
struct has_conversion : std::false_type {};
template <class T>
struct has_conversion<T, std::void_t<decltype(conversion<T>::to(std::declval<const T&>()))>> : std::true_type {};
/// The type to which the hook converts.
template <class T>
using converted = std::decay_t<decltype(conversion<T>::to(std::declval<const T&>()))>;

/// A time or a duration, with the full range of the clocks of C++ and Python.
struct exact_time {
  std::int64_t seconds = 0;
  std::int32_t nanoseconds = 0;  // 0 to 999,999,999, which is added even to negative seconds
};

/// Reads a text from front to back.
struct text_scanner {
  std::string_view left;

  bool skip(char c) noexcept {
    if (left.empty() || left.front() != c) return false;
    left.remove_prefix(1);
    return true;
  }
  /// Reads at least one digit and at most `most`. Returns a negative number if there is none.
  std::int64_t number(std::size_t most) noexcept {
    std::int64_t value = 0;
    std::size_t count = 0;
    for (; count < most && count < left.size() && left[count] >= '0' && left[count] <= '9'; ++count) {
      value = value * 10 + (left[count] - '0');
    }
    left.remove_prefix(count);
    return count == 0 ? -1 : value;
  }
  /// Reads exactly two digits, with a value up to `most`.
  bool two(std::int64_t most, std::int64_t& out) noexcept {
    const std::size_t before = left.size();
    out = number(2);
    return before - left.size() == 2 && out <= most;
  }
  /// Reads an optional point and digits behind the seconds. Only nine digits count.
  bool fraction(std::int32_t& out) noexcept {
    if (!skip('.')) return true;
    const std::size_t before = left.size();
    std::int64_t value = number(9);
    if (value < 0) return false;
    for (std::size_t digits = before - left.size(); digits < 9; ++digits) value *= 10;
    while (!left.empty() && left.front() >= '0' && left.front() <= '9') left.remove_prefix(1);
    out = static_cast<std::int32_t>(value);
    return true;
  }
};

inline void append_two(std::string& out, std::int64_t value) {
  out += static_cast<char>('0' + value / 10 % 10);
  out += static_cast<char>('0' + value % 10);
}
inline void append_fraction(std::string& out, std::int32_t nanoseconds) {
  if (nanoseconds == 0) return;
  std::string digits = std::to_string(nanoseconds);
  digits.insert(0, 9 - digits.size(), '0');
  digits.erase(digits.find_last_not_of('0') + 1);
  (out += '.') += digits;
}

/// An ISO 8601 duration: `P1DT0.5S`.
inline std::string duration_text(exact_time time) {
  std::string text;
  if (time.seconds < 0) {
    text = "-";
    time.seconds = -time.seconds - (time.nanoseconds != 0 ? 1 : 0);
    if (time.nanoseconds != 0) time.nanoseconds = 1'000'000'000 - time.nanoseconds;
  }
  text += 'P';
  const std::int64_t days = time.seconds / 86'400;
  const std::int64_t seconds = time.seconds % 86'400;
  if (days != 0) (text += std::to_string(days)) += 'D';
  if (days == 0 || seconds != 0 || time.nanoseconds != 0) {
    (text += 'T') += std::to_string(seconds);
    append_fraction(text, time.nanoseconds);
    text += 'S';
  }
  return text;
}
[[nodiscard]] inline bool read_duration(std::string_view text, exact_time& out) {
  text_scanner in{text};
  const bool negative = in.skip('-');
  if (!negative) in.skip('+');
  if (!in.skip('P') || in.left.empty()) return false;
  out = {};
  bool in_day = false;
  while (!in.left.empty()) {
    if (!in_day && in.skip('T')) in_day = true;
    const std::int64_t value = in.number(12);
    std::int32_t fraction = 0;
    if (value < 0 || !in.fraction(fraction)) return false;
    const std::int64_t unit = in_day ? (in.skip('H')   ? 3600
                                        : in.skip('M') ? 60
                                        : in.skip('S') ? 1
                                                       : 0)
                                     : (in.skip('W')   ? 604'800
                                        : in.skip('D') ? 86'400
                                                       : 0);
    if (unit == 0 || (fraction != 0 && unit != 1)) return false;
    out.seconds += value * unit;
    out.nanoseconds = fraction;
  }
  if (!negative) return true;
  out.seconds = -out.seconds - (out.nanoseconds != 0 ? 1 : 0);
  if (out.nanoseconds != 0) out.nanoseconds = 1'000'000'000 - out.nanoseconds;
  return true;
}

// Dates as in H. Hinnant's "chrono-Compatible Low-Level Date Algorithms": eras of 400 years that begin in March.
[[nodiscard]] constexpr std::int64_t days_of(std::int64_t year, std::int64_t month, std::int64_t day) noexcept {
  year -= month <= 2 ? 1 : 0;
  const std::int64_t era = (year >= 0 ? year : year - 399) / 400;
  const std::int64_t of_era = year - era * 400;
  const std::int64_t of_year = (153 * (month > 2 ? month - 3 : month + 9) + 2) / 5 + day - 1;
  return era * 146'097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719'468;
}
inline void append_date(std::string& out, std::int64_t days) {
  days += 719'468;
  const std::int64_t era = (days >= 0 ? days : days - 146'096) / 146'097;
  const std::int64_t of_era = days - era * 146'097;
  const std::int64_t year = (of_era - of_era / 1460 + of_era / 36'524 - of_era / 146'096) / 365;
  const std::int64_t of_year = of_era - (365 * year + year / 4 - year / 100);
  const std::int64_t part = (5 * of_year + 2) / 153;
  const std::int64_t month = part < 10 ? part + 3 : part - 9;
  const std::string number = std::to_string(year + era * 400 + (month <= 2 ? 1 : 0));
  out.append(number.size() < 4 ? 4 - number.size() : 0, '0');
  (out += number) += '-';
  append_two(out, month);
  out += '-';
  append_two(out, of_year - (153 * part + 2) / 5 + 1);
}
/// Whether a day is in the years 1 to 9999. Other years have no text, and no date in Python.
[[nodiscard]] constexpr bool has_text(std::int64_t days) noexcept {
  return days >= days_of(1, 1, 1) && days < days_of(10'000, 1, 1);
}
[[nodiscard]] inline bool read_date(text_scanner& in, std::int64_t& days) {
  const std::size_t before = in.left.size();
  const std::int64_t year = in.number(4);
  std::int64_t month = 0;
  std::int64_t day = 0;
  if (before - in.left.size() != 4 || !in.skip('-') || !in.two(12, month) || !in.skip('-') || !in.two(31, day)) {
    return false;
  }
  if (year == 0 || month == 0 || day == 0) return false;
  days = days_of(year, month, day);
  const std::int64_t next = month == 12 ? days_of(year + 1, 1, 1) : days_of(year, month + 1, 1);
  return days < next;  // there is no 30 February
}

/// Whether the text of a time must have its distance from UTC.
enum class offset { none, required };

/// RFC 3339: `2026-03-01T09:30:00.5Z`. Empty if the time has no text.
inline std::string time_text(exact_time time, offset wanted) {
  std::int64_t days = time.seconds / 86'400;
  std::int64_t seconds = time.seconds % 86'400;
  if (seconds < 0) {
    seconds += 86'400;
    --days;
  }
  std::string text;
  if (!has_text(days)) return text;
  append_date(text, days);
  text += 'T';
  append_two(text, seconds / 3600);
  text += ':';
  append_two(text, seconds / 60 % 60);
  text += ':';
  append_two(text, seconds % 60);
  append_fraction(text, time.nanoseconds);
  if (wanted == offset::required) text += 'Z';
  return text;
}
/// Returns null, or what is wrong with the text.
[[nodiscard]] inline const char* read_time(std::string_view text, offset wanted, exact_time& out) {
  constexpr const char* kExpected = "expected a time such as 2026-03-01T09:30:00Z";
  text_scanner in{text};
  std::int64_t days = 0;
  std::int64_t hour = 0;
  std::int64_t minute = 0;
  std::int64_t second = 0;
  if (!read_date(in, days) || !(in.skip('T') || in.skip('t') || in.skip(' ')) || !in.two(23, hour) || !in.skip(':') ||
      !in.two(59, minute) || !in.skip(':') || !in.two(59, second) || !in.fraction(out.nanoseconds)) {
    return kExpected;
  }
  out.seconds = days * 86'400 + hour * 3600 + minute * 60 + second;
  if (in.left.empty()) {
    return wanted == offset::none ? nullptr
                                  : "the time has no offset from UTC: send an aware datetime, or take a "
                                    "std::chrono::local_time";
  }
  if (wanted == offset::none)
    return "expected a time without an offset from UTC: take a std::chrono::system_clock time";
  if (in.skip('Z') || in.skip('z')) return in.left.empty() ? nullptr : kExpected;
  const bool behind = in.skip('-');
  if ((!behind && !in.skip('+')) || !in.two(23, hour) || !in.skip(':') || !in.two(59, minute) || !in.left.empty()) {
    return kExpected;
  }
  out.seconds += (behind ? 60 : -60) * (hour * 60 + minute);
  return nullptr;
}

template <class Rep, class Period>
[[nodiscard]] exact_time to_exact(std::chrono::duration<Rep, Period> time) {
  const auto seconds = std::chrono::floor<std::chrono::duration<std::int64_t>>(time);
  const auto rest = std::chrono::duration_cast<std::chrono::duration<std::int64_t, std::nano>>(time - seconds);
  return {seconds.count(), static_cast<std::int32_t>(rest.count())};
}
/// Returns false if the duration's type cannot represent exactly this time.
template <class Rep, class Period>
[[nodiscard]] bool from_exact(exact_time time, std::chrono::duration<Rep, Period>& out) {
  using target = std::chrono::duration<Rep, Period>;
  using std::chrono::duration;
  const duration<long double> whole(static_cast<long double>(time.seconds));
  if constexpr (std::chrono::treat_as_floating_point_v<Rep>) {
    out = std::chrono::duration_cast<target>(whole + duration<long double, std::nano>(time.nanoseconds));
    return true;
  } else {
    const long double count = duration<long double, Period>(whole).count();
    // One less at both ends, for the nanoseconds and for rounding.
    if (count <= static_cast<long double>(std::numeric_limits<Rep>::min()) + 1 ||
        count >= static_cast<long double>(std::numeric_limits<Rep>::max()) - 1) {
      return false;
    }
    const duration<std::int64_t> seconds(time.seconds);
    const duration<std::int64_t, std::nano> rest(time.nanoseconds);
    if constexpr (std::ratio_less_equal_v<Period, std::ratio<1>>) {
      out = std::chrono::duration_cast<target>(seconds) + std::chrono::duration_cast<target>(rest);
      return std::chrono::duration_cast<duration<std::int64_t, std::nano>>(std::chrono::duration_cast<target>(rest)) ==
             rest;
    } else {
      out = std::chrono::duration_cast<target>(seconds);
      return time.nanoseconds == 0 && std::chrono::duration_cast<duration<std::int64_t>>(out) == seconds;
    }
  }
}

/// Types whose values are strings in JSON. `write` returns the string (empty for a time without one). `read` returns
/// null, or what is wrong.
template <class T, class = void>
struct as_text : std::false_type {};

template <class T>
struct is_time_point : std::false_type {};
template <class Clock, class Duration>
struct is_time_point<std::chrono::time_point<Clock, Duration>> : std::true_type {};

/// Whether a clock's times have a text: system_clock's, and those of C++20's local_t, which tells no time. Others count
/// from another moment, as file_clock does.
template <class Clock, class = void>
struct has_dates : std::true_type {};
template <class Clock>
struct has_dates<Clock, std::void_t<decltype(Clock::now())>> : std::is_same<Clock, std::chrono::system_clock> {};

template <class T>
struct is_bytes : std::false_type {};
template <class A>
struct is_bytes<std::vector<std::byte, A>> : std::true_type {};
template <class A>
struct is_bytes<std::vector<unsigned char, A>> : std::true_type {};

template <class T>
struct as_text<T, std::enable_if_t<is_bytes<T>::value>> : std::true_type {
  static std::string write(const T& value) { return to_base64(value.data(), value.size()); }
  static const char* read(std::string_view text, T& out) {
    out.resize(decoded_size(text));
    return read_base64(text, 0, out.size(), out.data()) ? nullptr : "expected bytes in base64";
  }
};

/// std::filesystem::path, recognised by its members, because its header takes long to compile. Programs that use it
/// include it anyway.
template <class T>
struct as_text<T, std::enable_if_t<std::is_same_v<decltype(std::declval<const T&>().lexically_normal()), T> &&
                                   std::is_same_v<typename T::value_type, char>>> : std::true_type {
  static std::string write(const T& value) { return value.native(); }
  static const char* read(std::string_view text, T& out) {
    out = T(std::string(text));
    return nullptr;
  }
};

template <class Rep, class Period>
struct as_text<std::chrono::duration<Rep, Period>> : std::true_type {
  static std::string write(std::chrono::duration<Rep, Period> value) { return duration_text(to_exact(value)); }
  static const char* read(std::string_view text, std::chrono::duration<Rep, Period>& out) {
    exact_time time;
    if (!read_duration(text, time)) return "expected a duration such as PT1.5S";
    return from_exact(time, out) ? nullptr : "the duration does not fit into the std::chrono type of the argument";
  }
};

template <class Clock, class Duration>
struct as_text<std::chrono::time_point<Clock, Duration>, std::enable_if_t<has_dates<Clock>::value>> : std::true_type {
  using point = std::chrono::time_point<Clock, Duration>;
  static constexpr offset kOffset = std::is_same_v<Clock, std::chrono::system_clock> ? offset::required : offset::none;
  static constexpr bool kIsDate = std::ratio_equal_v<typename Duration::period, std::ratio<86'400>>;

  static std::string write(point value) {
    if constexpr (kIsDate) {
      std::string text;
      const std::int64_t days = value.time_since_epoch().count();
      if (has_text(days)) append_date(text, days);
      return text;
    } else {
      return time_text(to_exact(value.time_since_epoch()), kOffset);
    }
  }
  static const char* read(std::string_view text, point& out) {
    exact_time time;
    if constexpr (kIsDate) {
      text_scanner in{text};
      std::int64_t days = 0;
      if (!read_date(in, days) || !in.left.empty()) return "expected a date such as 2026-03-01";
      time.seconds = days * 86'400;
    } else if (const char* wrong = read_time(text, kOffset, time)) {
      return wrong;
    }
    Duration since{};
    if (!from_exact(time, since)) return "the time does not fit into the std::chrono type of the argument";
    out = point(since);
    return nullptr;
  }
};

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
