/// Reads the contract's JSON by hand. Finds the error in a line that the parser refused, in the order that
/// contracts/README.md defines, and finds the members of an accepted object in its text. Uses no other library, and is
/// not on the hot path (see decode.cpp).
#pragma once

#include <array>
#include <cstddef>
#include <string>
#include <string_view>

#include "codec/codec.hpp"

namespace leveret::core::json {

/// What is wrong with a text, and where (a byte offset).
struct fault {
  refusal code = refusal::none;
  std::size_t offset = 0;
  const char* what = "";  ///< static text
};

/// Whether `text` is well-formed UTF-8: without overlong forms, surrogates, and code points above U+10FFFF.
[[nodiscard]] bool is_utf8(std::string_view text) noexcept;

/// The deepest nesting of brackets outside strings. It counts characters and does not parse, so it works for any text.
/// Stops counting at `enough`.
[[nodiscard]] std::size_t nesting(std::string_view text, std::size_t enough) noexcept;

/// The first error in a JSON value: not_json, or else number_range, or none. The text must be UTF-8 and not deeper than
/// kMaxDepth. Does not look for duplicate keys. Takes linear time and at most kMaxDepth stack frames.
[[nodiscard]] fault check_grammar(std::string_view text) noexcept;

/// Reads the members of an object. Stops at the first error, so it can also read the beginning of a malformed line.
class member_scanner {
 public:
  explicit member_scanner(std::string_view text) noexcept;
  /// Returns false at the end, or if the text is not an object.
  [[nodiscard]] bool next();

  [[nodiscard]] const std::string& key() const noexcept { return key_; }        ///< unescaped
  [[nodiscard]] std::string_view raw_key() const noexcept { return raw_key_; }  ///< with its quotes, as in the text
  /// As in the text, without white space around it.
  [[nodiscard]] std::string_view raw_value() const noexcept { return raw_value_; }

 private:
  std::string_view text_;
  std::size_t at_ = 0;
  bool first_ = true;
  std::string key_;
  std::string_view raw_key_;
  std::string_view raw_value_;
};

/// Reads the elements of an array, like member_scanner.
class element_scanner {
 public:
  explicit element_scanner(std::string_view text) noexcept;
  [[nodiscard]] bool next() noexcept;
  [[nodiscard]] std::string_view raw_value() const noexcept { return raw_value_; }

 private:
  std::string_view text_;
  std::size_t at_ = 0;
  bool first_ = true;
  std::string_view raw_value_;
};

/// Unescapes a string literal with its quotes. Returns false if it is not well-formed; then `out` is undefined.
[[nodiscard]] bool unescape(std::string_view literal, std::string& out);

/// Appends a valid text without the white space outside strings.
void append_compact(std::string& out, std::string_view text);

/// How many bytes at the start of `text` a string can have without an escape.
[[nodiscard]] inline std::size_t plain_bytes(std::string_view text) noexcept {
  constexpr std::size_t kStep = 64;
  const auto is_special = [](unsigned char c) { return c < ' ' || c == '"' || c == '\\'; };
  const auto* const bytes = reinterpret_cast<const unsigned char*>(text.data());
  std::size_t at = 0;
  while (at < text.size() && !is_special(bytes[at])) {
    if (++at != kStep) continue;
    // A long text. The inner loop has no exit, so that compilers test many bytes at once.
    for (; at + kStep <= text.size(); at += kStep) {
      unsigned char special = 0;
      for (std::size_t i = 0; i < kStep; ++i) {
        const unsigned char c = bytes[at + i];
        special |= static_cast<unsigned char>((c < ' ' ? 1 : 0) | (c == '"' ? 1 : 0) | (c == '\\' ? 1 : 0));
      }
      if (special != 0) break;
    }
  }
  return at;
}

/// For each byte: 0 if a string can contain it unchanged, or else the letter behind the backslash ('u': \u00xx).
constexpr std::array<char, 256> make_escapes() {
  std::array<char, 256> table{};
  for (std::size_t i = 0; i < 0x20; ++i) table[i] = 'u';
  table['\b'] = 'b';
  table['\f'] = 'f';
  table['\n'] = 'n';
  table['\r'] = 'r';
  table['\t'] = 't';
  table['"'] = '"';
  table['\\'] = '\\';
  return table;
}
inline constexpr std::array<char, 256> kEscapeOf = make_escapes();

/// Appends a string literal with quotes. `utf8` must be valid.
void append_string(std::string& out, std::string_view utf8);
/// The same for any bytes. Replaces invalid ones with U+FFFD.
void append_string_lossy(std::string& out, std::string_view bytes);
void append_integer(std::string& out, std::int64_t value);
void append_unsigned(std::string& out, std::uint64_t value);
/// Appends the shortest text that reads back as the same double: `3.0` and not `3`. `value` must be finite.
void append_double(std::string& out, double value);

/// The error in a complete JSON value by the contract's rules, including duplicate keys and nesting up to `max_depth`.
/// The value may have any type. Implemented in decode.cpp, next to the parser.
[[nodiscard]] refusal check_value(std::string_view text, std::size_t max_depth);

}  // namespace leveret::core::json
