#include "codec/shortened.hpp"

#include "codec/scanner.hpp"
#include "message/large.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kShownBytes = 1000;
/// For the outermost value. Each level inside gets half of that around it.
constexpr std::size_t kShownInAll = 16u << 10;

std::string size_note(std::size_t bytes) {
  std::string digits = std::to_string(bytes);
  for (std::size_t end = digits.size(); end > 3; end -= 3) digits.insert(end - 3, ",");
  return "… (" + digits + " bytes)\"";
}

/// The start of a string literal, without a part of an escape or of a character.
std::string_view start_of(std::string_view literal) {
  std::string_view start = literal.substr(0, kShownBytes);
  std::string ignored;
  while (start.size() > 1 && !(json::is_utf8(start) && json::unescape(std::string(start) + '"', ignored))) {
    start.remove_suffix(1);
  }
  return start;
}

void append_short(std::string& out, std::string_view value, std::size_t room) {
  const std::size_t end = out.size() + room;
  const auto is_full = [&] { return out.size() >= end || room < kShownBytes; };
  if (value.size() <= kShownBytes) {
    out.append(value);
  } else if (value.front() == '[') {
    out.push_back('[');
    for (json::element_scanner each(value); !is_full() && each.next(); out.push_back(',')) {
      append_short(out, each.raw_value(), room / 2);
    }
    if (is_full()) out.append('"' + size_note(value.size()));
    if (out.back() == ',') out.pop_back();
    out.push_back(']');
  } else if (value.front() == '{') {
    out.push_back('{');
    for (json::member_scanner each(value); !is_full() && each.next(); out.push_back(',')) {
      append_short(out, each.raw_key(), 0);
      out.push_back(':');
      append_short(out, each.raw_value(), room / 2);
    }
    if (is_full()) out.append(R"("…":")" + size_note(value.size()));
    if (out.back() == ',') out.pop_back();
    out.push_back('}');
  } else {
    out.append(value.front() == '"' ? start_of(value) : "\"").append(size_note(value.size()));
  }
}

}  // namespace

std::string shortened_value(std::string_view json) {
  std::string out;
  append_short(out, json, kShownInAll);
  return out;
}

void append_shortened(std::string& out, std::string_view lines) {
  if (lines.size() <= kSmallBytes || !is_large(lines)) {
    out.append(lines);
    return;
  }
  const std::string_view line = lines.substr(0, lines.find('\n'));
  out.push_back('{');
  for (json::member_scanner each(line); each.next(); out.push_back(',')) {
    out.append(each.raw_key()).push_back(':');
    const std::string_view value = each.raw_value();
    if (value.size() <= kBatchBytes) {
      out.append(value);
    } else {
      out.append(each.key() == "value_types" ? "null" : shortened_value(value));
    }
  }
  out.append(R"("cut_from":)" + std::to_string(line.size()) + '}').append(lines.substr(line.size()));
}

}  // namespace leveret::core
