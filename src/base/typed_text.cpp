#include "base/typed_text.hpp"

#include <array>
#include <charconv>
#include <cmath>
#include <fstream>
#include <limits>

namespace leveret::core {
namespace {

/// A number and the letters behind it.
struct amount {
  double number = 0;
  std::string_view unit;
};

/// Removes an amount from the front of the text.
std::optional<amount> take_amount(std::string_view& text) {
  const std::string_view digits = text.substr(0, text.find_first_not_of("0123456789."));
  amount found;
  const auto read = std::from_chars(digits.data(), digits.data() + digits.size(), found.number);
  if (read.ec != std::errc() || read.ptr != digits.data() + digits.size()) return std::nullopt;
  text = trimmed(text.substr(digits.size()));
  found.unit = text.substr(0, text.find_first_of("0123456789. \t"));
  text = trimmed(text.substr(found.unit.size()));
  return found;
}

struct time_unit {
  std::string_view names;  ///< each between spaces
  double milliseconds;
};

constexpr std::array<time_unit, 6> kTimeUnits{{
    {" ms msec millisecond milliseconds ", 1},
    {" s sec secs second seconds ", 1'000},
    {" m min mins minute minutes ", 60'000},
    {" h hr hrs hour hours ", 3'600'000},
    {" d day days ", 86'400'000},
    {" w week weeks ", 604'800'000},
}};

/// The milliseconds of a unit. 0: there is no such unit.
double milliseconds_in(std::string_view unit) {
  if (unit == "M") return 0;
  const std::string name = " " + lower_case(unit) + " ";
  for (const time_unit& each : kTimeUnits) {
    if (each.names.find(name) != std::string_view::npos) return each.milliseconds;
  }
  return 0;
}

/// The bytes of a unit. 0: there is no such unit.
double bytes_in(std::string_view unit) {
  std::string name = lower_case(unit);
  if (name.back() == 'b') name.pop_back();
  if (name.empty()) return 1;
  const std::size_t power = std::string_view("kmgt").find(name.front());
  if (power == std::string_view::npos || (name.size() > 1 && name.substr(1) != "i")) return 0;
  return std::pow(name.size() > 1 ? 1024.0 : 1000.0, static_cast<double>(power + 1));
}

void append_code_point(std::string& to, std::uint32_t point) {
  constexpr std::array<std::uint32_t, 4> kFirst{0x00, 0xc0, 0xe0, 0xf0};
  std::size_t more = 0;
  for (const std::uint32_t limit : {0x80u, 0x800u, 0x10000u}) more += point >= limit ? 1 : 0;
  to += static_cast<char>(kFirst[more] | point >> (6 * more));
  while (more-- > 0) to += static_cast<char>(0x80 | (point >> (6 * more) & 0x3f));
}

/// Converts UTF-16 (`width` 2) or UTF-32 (`width` 4).
std::string utf8_of(std::string_view data, std::size_t width, bool big_endian) {
  std::string text;
  std::uint32_t high = 0;
  for (; data.size() >= width; data.remove_prefix(width)) {
    std::uint32_t point = 0;
    for (std::size_t i = 0; i < width; ++i) {
      point = point << 8 | static_cast<unsigned char>(data[big_endian ? i : width - 1 - i]);
    }
    if (point >= 0xd800 && point < 0xdc00) {
      high = point - 0xd800;
    } else {
      append_code_point(text, point >= 0xdc00 && point < 0xe000 ? 0x10000 + (high << 10) + point - 0xdc00 : point);
    }
  }
  return text;
}

/// Finds the encoding by the first bytes, as `encoding_of` in python/leveret/_base/config.py does.
std::string decoded_text(std::string_view data) {
  using namespace std::string_view_literals;
  const std::string_view two = data.substr(0, 2);
  if (data.substr(0, 4) == "\xff\xfe\0\0"sv) return utf8_of(data, 4, false);
  if (data.substr(0, 4) == "\0\0\xfe\xff"sv) return utf8_of(data, 4, true);
  if (two == "\xff\xfe" || (two.size() == 2 && two[1] == '\0')) return utf8_of(data, 2, false);
  if (two == "\xfe\xff" || (two.size() == 2 && two[0] == '\0')) return utf8_of(data, 2, true);
  return std::string(data);
}

}  // namespace

std::optional<double> read_duration(std::string_view text) {
  text = trimmed(text);
  double milliseconds = 0;
  double larger = std::numeric_limits<double>::infinity();
  do {
    const std::optional<amount> part = take_amount(text);
    if (!part) return std::nullopt;
    if (part->unit.empty() && text.empty() && std::isinf(larger)) return part->number;
    const double unit = milliseconds_in(part->unit);
    if (unit == 0 || unit >= larger) return std::nullopt;
    milliseconds += part->number * unit;
    larger = unit;
  } while (!text.empty());
  return milliseconds / 1000;
}

std::optional<std::uint64_t> read_size(std::string_view text, std::uint64_t plain) {
  text = trimmed(text);
  const bool whole = text.find('.') == std::string_view::npos;
  const std::optional<amount> size = take_amount(text);
  if (!size || !text.empty() || (size->unit.empty() && !whole)) return std::nullopt;
  const double unit = size->unit.empty() ? static_cast<double>(plain) : bytes_in(size->unit);
  if (unit == 0 || size->number * unit >= 0x1p53) return std::nullopt;
  return static_cast<std::uint64_t>(std::llround(size->number * unit));
}

std::optional<std::string> read_text_file(const std::string& path) {
  std::ifstream file(path, std::ios::binary);
  std::string data;
  std::array<char, 4096> block{};
  while (file) {
    file.read(block.data(), block.size());
    data.append(block.data(), static_cast<std::size_t>(file.gcount()));
  }
  if (!file.is_open() || file.bad()) return std::nullopt;
  const std::string text = decoded_text(data);
  return text.substr(text.compare(0, 3, "\xef\xbb\xbf") == 0 ? 3 : 0);
}

}  // namespace leveret::core
