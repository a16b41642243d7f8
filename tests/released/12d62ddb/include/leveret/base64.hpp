/// Base64 with padding, as in RFC 4648.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <leveret/version.hpp>
#include <string>
#include <string_view>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {
namespace detail {

inline constexpr std::string_view kBase64Digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

[[nodiscard]] constexpr std::size_t base64_size(std::size_t bytes) noexcept { return (bytes + 2) / 3 * 4; }

/// Writes `base64_size(size)` characters.
inline void write_base64(const unsigned char* bytes, std::size_t size, char* to) noexcept {
  const auto put = [&to](unsigned first, unsigned second, unsigned third) {
    const unsigned bits = first << 16U | second << 8U | third;
    to[0] = kBase64Digits[bits >> 18U];
    to[1] = kBase64Digits[bits >> 12U & 63U];
    to[2] = kBase64Digits[bits >> 6U & 63U];
    to[3] = kBase64Digits[bits & 63U];
    to += 4;
  };
  for (; size >= 3; size -= 3, bytes += 3) put(bytes[0], bytes[1], bytes[2]);
  if (size == 0) return;
  put(bytes[0], size == 2 ? bytes[1] : 0U, 0);
  to[-1] = '=';
  if (size == 1) to[-2] = '=';
}

[[nodiscard]] inline std::string to_base64(const void* bytes, std::size_t size) {
  std::string text(base64_size(size), '\0');
  write_base64(static_cast<const unsigned char*>(bytes), size, text.data());
  return text;
}

/// How many bytes a text has, if it is valid.
[[nodiscard]] constexpr std::size_t decoded_size(std::string_view text) noexcept {
  const std::size_t most = text.size() / 4 * 3;
  if (most == 0 || text.back() != '=') return most;
  return most - (text[text.size() - 2] == '=' ? 2 : 1);
}

/// Reads `count` bytes from byte `first` on, all within `decoded_size(text)`. Returns false if that part is not base64.
[[nodiscard]] inline bool read_base64(std::string_view text, std::size_t first, std::size_t count, void* out) noexcept {
  static constexpr std::array<std::uint8_t, 256> kValues = [] {
    std::array<std::uint8_t, 256> values{};
    for (std::uint8_t& each : values) each = 255;
    for (std::uint8_t i = 0; i < 64; ++i) values[static_cast<unsigned char>(kBase64Digits[i])] = i;
    return values;
  }();
  auto* to = static_cast<unsigned char*>(out);
  unsigned seen = 0;
  const auto digit = [text, &seen](std::size_t at) {
    const unsigned value = kValues[static_cast<unsigned char>(text[at])];
    seen |= value;
    return value;
  };
  const auto byte_at = [&digit](std::size_t byte) {
    const std::size_t at = byte / 3 * 4 + byte % 3;
    return static_cast<unsigned char>((digit(at) << 6U | digit(at + 1)) >> (4 - 2 * (byte % 3)));
  };
  const std::size_t end = first + count;
  for (; first < end && first % 3 != 0; ++first) *to++ = byte_at(first);
  for (std::size_t at = first / 3 * 4; first + 3 <= end; first += 3, at += 4, to += 3) {
    const unsigned bits = digit(at) << 18U | digit(at + 1) << 12U | digit(at + 2) << 6U | digit(at + 3);
    to[0] = static_cast<unsigned char>(bits >> 16U);
    to[1] = static_cast<unsigned char>(bits >> 8U);
    to[2] = static_cast<unsigned char>(bits);
  }
  for (; first < end; ++first) *to++ = byte_at(first);
  return seen < 64 && text.size() % 4 == 0;
}

}  // namespace detail
}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
