/// Reads what people type into options, environment variables, URLs and small files. Python uses the same readers.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <optional>
#include <string>
#include <string_view>

namespace leveret::core {

/// The text without the invisible characters at its ends, which Windows line ends and copying leave there.
[[nodiscard]] inline std::string_view trimmed(std::string_view text) {
  // The last three: a no-break space, a zero-width space, a byte-order mark.
  constexpr std::string_view kInvisible[] = {" ", "\t", "\r", "\n", "\xc2\xa0", "\xe2\x80\x8b", "\xef\xbb\xbf"};
  for (std::size_t before = 0; before != text.size();) {
    before = text.size();
    for (const std::string_view sign : kInvisible) {
      if (text.substr(0, sign.size()) == sign) text.remove_prefix(sign.size());
      if (text.size() >= sign.size() && text.substr(text.size() - sign.size()) == sign) text.remove_suffix(sign.size());
    }
  }
  return text;
}

/// The path with the home directory in place of a leading `~/`. Unchanged if HOME is not set.
[[nodiscard]] inline std::string with_home(std::string_view path) {
  const char* home = std::getenv("HOME");
  if (path.substr(0, 2) != "~/" || home == nullptr || *home == '\0') return std::string(path);
  return home + std::string(path.substr(1));
}

/// The text with ASCII letters in lower case.
[[nodiscard]] inline std::string lower_case(std::string_view text) {
  std::string lower(text);
  for (char& c : lower) c = c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c;
  return lower;
}

/// The seconds of `90`, `1.5h`, `30 min` or `1h 30m`. The units are ms, s, m, h, d and w, or their names. Returns
/// nullopt for other texts, also for `5M`, which means months elsewhere.
[[nodiscard]] std::optional<double> read_duration(std::string_view text);

/// The bytes of `256MB`, `1.5 GiB`, `1G` or `512Mi`, rounded. K, M, G and T are powers of 1,000, and with an `i` of
/// 1,024. A whole number without a unit counts in `plain` bytes. Returns nullopt for other texts, and from 2^53 on.
[[nodiscard]] std::optional<std::uint64_t> read_size(std::string_view text, std::uint64_t plain = 1);

/// A file's text as UTF-8 without a byte-order mark. The file may be in UTF-16 or UTF-32, as Windows saves it. Returns
/// nullopt if it cannot be read.
[[nodiscard]] std::optional<std::string> read_text_file(const std::string& path);

}  // namespace leveret::core
