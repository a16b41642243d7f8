/// Small helpers for readers that use scanner.hpp. A value of a wrong type counts as missing.
#pragma once

#include <algorithm>
#include <charconv>
#include <string>
#include <string_view>

#include "codec/scanner.hpp"

namespace leveret::core::json {

template <class Integer>
[[nodiscard]] Integer number_of(std::string_view value) noexcept {
  Integer number = 0;
  std::from_chars(value.data(), value.data() + value.size(), number);
  return number;
}

[[nodiscard]] inline std::string text_of(std::string_view value) {
  std::string text;
  return unescape(value, text) ? text : std::string();
}

/// Removes the first line from `text`, and returns it without its line feed.
[[nodiscard]] inline std::string_view take_line(std::string_view& text) noexcept {
  const std::string_view line = text.substr(0, text.find('\n'));
  text.remove_prefix(std::min(text.size(), line.size() + 1));
  return line;
}

}  // namespace leveret::core::json
