#include "handlers/limit_key.hpp"

#include <algorithm>
#include <cctype>
#include <charconv>
#include <optional>
#include <vector>

#include "codec/scanner.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kMaxKeyBytes = 200;
/// A number that would need more zeros is written with an exponent.
constexpr std::int64_t kMaxZeros = 30;

/// Works on the digits, because a double would give neighbours among long numbers the same key.
std::optional<std::string> plain_number(std::string_view text) {
  const std::string sign = text.substr(0, 1) == "-" ? "-" : "";
  text.remove_prefix(sign.size());
  std::int32_t given = 0;
  if (const std::size_t e = text.find_first_of("eE"); e != std::string_view::npos) {
    const std::string_view power = text.substr(text.substr(e + 1, 1) == "+" ? e + 2 : e + 1);
    const auto read = std::from_chars(power.data(), power.data() + power.size(), given);
    if (read.ec != std::errc() || read.ptr != power.data() + power.size()) return std::nullopt;
    text = text.substr(0, e);
  }
  std::string digits(text);
  std::int64_t exponent = given;
  if (const std::size_t point = digits.find('.'); point != std::string::npos) {
    digits.erase(point, 1);
    exponent -= static_cast<std::int64_t>(digits.size() - point);
  }
  if (digits.empty() || digits.find_first_not_of("0123456789") != std::string::npos) return std::nullopt;
  digits.erase(0, digits.find_first_not_of('0'));
  if (digits.empty()) return "0";
  for (; digits.back() == '0'; ++exponent) digits.pop_back();
  const std::int64_t whole = static_cast<std::int64_t>(digits.size()) + exponent;
  if (exponent > kMaxZeros || whole < -kMaxZeros) return sign + digits + 'e' + std::to_string(exponent);
  if (exponent >= 0) return sign + digits.append(static_cast<std::size_t>(exponent), '0');
  if (whole > 0) return sign + digits.insert(static_cast<std::size_t>(whole), 1, '.');
  return sign + "0." + std::string(static_cast<std::size_t>(-whole), '0') + digits;
}

/// In lower case, with hyphens.
std::optional<std::string> plain_uuid(std::string_view text) {
  std::string plain;
  for (const char c : text) {
    if (c == '-') continue;
    if (std::isxdigit(static_cast<unsigned char>(c)) == 0) return std::nullopt;
    plain += static_cast<char>(c | 0x20);  // digits have this bit already
  }
  if (plain.size() != 32) return std::nullopt;
  for (const std::size_t at : {20U, 16U, 12U, 8U}) plain.insert(at, 1, '-');
  return plain;
}

// NOLINTNEXTLINE(misc-no-recursion): the codec has limited the depth
std::string plain_json(std::string_view value) {
  std::string text;
  if (std::string plain; json::unescape(value, plain)) {
    json::append_string_lossy(text, plain);
    return text;
  }
  const std::string_view first = value.substr(0, 1);
  if (first != "[" && first != "{") return plain_number(value).value_or(std::string(value));
  std::vector<std::string> parts;
  for (json::member_scanner members(value); members.next();) {
    parts.push_back(plain_json(members.raw_key()) + ':' + plain_json(members.raw_value()));
  }
  std::sort(parts.begin(), parts.end());
  for (json::element_scanner elements(value); elements.next();) parts.push_back(plain_json(elements.raw_value()));
  text = first;
  for (const std::string& part : parts) text.append(text.size() > 1 ? "," : "").append(part);
  return text + value.back();
}

}  // namespace

std::uint64_t lasting_hash(std::string_view text) {
  std::uint64_t hash = 0xcbf29ce484222325;
  for (const char c : text) hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
  return hash;
}

std::string key_text(std::string_view value, key_type type) {
  std::string text = plain_json(value);
  if (value.substr(0, 1) == "\"") text = text.substr(1, text.size() - 2);
  if (type == key_type::uuid) text = plain_uuid(text).value_or(text);
  if (type == key_type::decimal) text = plain_number(text).value_or(text);
  if (text.size() <= kMaxKeyBytes) return text;
  std::size_t kept = kMaxKeyBytes;
  while ((static_cast<unsigned char>(text[kept]) & 0xc0) == 0x80) --kept;  // not inside a character
  return text.substr(0, kept) + "…" + std::to_string(lasting_hash(text));
}

std::string key_text_of_string(std::string_view text) {
  std::string value;
  json::append_string_lossy(value, text);
  return key_text(value, key_type::any);
}

}  // namespace leveret::core
