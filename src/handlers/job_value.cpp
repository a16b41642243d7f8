#include "handlers/job_value.hpp"

#include <algorithm>
#include <charconv>
#include <stdexcept>
#include <utility>

#include "codec/foreign.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kMaxLimitNameBytes = 255;

std::string_view element_of(std::string_view array, std::int64_t position) {
  for (json::element_scanner elements(array); position >= 0 && elements.next(); --position) {
    if (position == 0) return elements.raw_value();
  }
  return {};
}

/// `field` is a name, or the digits of a position.
std::string_view field_of(std::string_view value, const std::string& field) {
  if (value.substr(0, 1) != "[") return member_of(value, field);
  std::int64_t position = -1;
  std::from_chars(field.data(), field.data() + field.size(), position);
  return element_of(value, position);
}

}  // namespace

std::int64_t number_in(std::string_view object, std::string_view name, std::int64_t otherwise) {
  const std::string_view digits = member_of(object, name);
  std::from_chars(digits.data(), digits.data() + digits.size(), otherwise);
  return otherwise;
}

std::string name_in(std::string_view object, const std::string& name) {
  std::string value;
  if (!json::unescape(member_of(object, name), value)) value.clear();
  const auto control = [](char c) { return static_cast<unsigned char>(c) < 0x20; };
  if (value.size() > kMaxLimitNameBytes || std::any_of(value.begin(), value.end(), control)) {
    throw std::invalid_argument("the " + name +
                                " of a limit or a group must have at most 255 bytes and no control characters");
  }
  return value;
}

job_value::job_value(std::string called, std::string_view object)
    : name(std::move(called)), position(number_in(object, "position", -1)), field(name_in(object, "field")) {
  if (const std::string_view given = member_of(object, "default"); !given.empty()) otherwise = given;
  const std::string kind = name_in(object, "type");
  type = kind == "uuid" ? key_type::uuid : kind == "decimal" ? key_type::decimal : key_type::any;
}

std::string_view job_value::of(std::string_view line, bool foreign) const {
  std::string_view value;
  if (const std::string_view object = foreign ? line : wrapped_object(line); !object.empty()) {
    value = member_of(object, field.empty() ? name : field);
  } else {
    value = element_of(member_of(line, "args"), position);
    for (json::member_scanner named(value.empty() ? member_of(line, "kwargs") : ""); value.empty() && named.next();) {
      if (!field.empty() || named.key() == name) value = named.raw_value();
    }
    if (!field.empty()) value = field_of(value, field);
  }
  return value.empty() ? std::string_view(otherwise) : value;
}

}  // namespace leveret::core
