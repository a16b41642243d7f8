#include "handlers/task_limit.hpp"

#include <algorithm>
#include <charconv>
#include <stdexcept>
#include <tuple>

#include "codec/foreign.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/gates.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kMaxLimitNameBytes = 255;
constexpr std::int64_t kMaxPermits = 1'000'000'000;
constexpr std::string_view kUntilEnd = "\t00\t";

std::string_view element_of(std::string_view array, std::int64_t position) {
  for (json::element_scanner elements(array); position >= 0 && elements.next(); --position) {
    if (position == 0) return elements.raw_value();
  }
  return {};
}

task_limit read_limit(std::string_view task, std::string_view object) {
  const auto number = [object](std::string_view name, std::int64_t otherwise) {
    const std::string_view digits = member_of(object, name);
    std::from_chars(digits.data(), digits.data() + digits.size(), otherwise);
    return otherwise;
  };
  const auto text = [object](const std::string& name) {
    std::string value;
    if (!json::unescape(member_of(object, name), value)) value.clear();
    const auto control = [](char c) { return static_cast<unsigned char>(c) < 0x20; };
    if (value.size() > kMaxLimitNameBytes || std::any_of(value.begin(), value.end(), control)) {
      throw std::invalid_argument("the " + name + " of a limit must have at most 255 bytes and no control characters");
    }
    return value;
  };
  const std::int64_t most = number("most", 0);
  if (most < 1 || most > kMaxPermits) throw std::invalid_argument("a limit must allow 1 to 1,000,000,000 jobs");
  task_limit limit;
  limit.most = static_cast<std::uint32_t>(most);
  limit.per = std::chrono::milliseconds(number("per_ms", 0));
  if (limit.per.count() < 0 || limit.per > kUnusedGateStays) {
    throw std::invalid_argument("the span of a limit must be from a millisecond to 366 days");
  }
  limit.name = text("name");
  limit.key = text("key");
  limit.header = text("header");
  if (!limit.key.empty() && !limit.header.empty()) {
    throw std::invalid_argument("a limit has both a key and a header; give two limits, or leave out one");
  }
  limit.position = number("position", -1);
  if (const std::string_view given = member_of(object, "default"); !given.empty()) limit.otherwise = given;
  const std::string type = text("type");
  limit.type = type == "uuid" ? key_type::uuid : type == "decimal" ? key_type::decimal : key_type::any;
  std::string by = limit.key + limit.header;
  if (!by.empty() && !limit.name.empty()) by = "*";
  limit.until_end = text("until") == "end";
  if (limit.until_end && limit.per.count() != 0) {
    throw std::invalid_argument("a rate cannot last until the end of a job; give two limits");
  }
  const std::string span = limit.until_end ? std::string(kUntilEnd) : '\t' + std::to_string(limit.per.count()) + '\t';
  limit.gates = "limit " + (limit.name.empty() ? std::string(task) : limit.name) + span + by + '\t';
  return limit;
}

}  // namespace

std::string task_limit::gate_of(std::string_view line, bool foreign) const {
  std::string_view value;
  if (!header.empty()) {
    value = member_of(member_of(line, "headers"), header);
  } else if (key.empty()) {
    return gates;
  } else if (const std::string_view object = foreign ? line : wrapped_object(line); !object.empty()) {
    value = member_of(object, key);
  } else {
    value = element_of(member_of(line, "args"), position);
    if (value.empty()) value = member_of(member_of(line, "kwargs"), key);
  }
  return gates + key_text(value.empty() ? std::string_view(otherwise) : value, type);
}

std::string_view limit_of_gate(std::string_view gate) { return gate.substr(0, gate.rfind('\t') + 1); }

bool lasts_until_end(std::string_view gate) {
  return gate.substr(std::min(gate.find('\t'), gate.size()), kUntilEnd.size()) == kUntilEnd;
}

std::vector<task_limit> read_limits(std::string_view task, std::string_view signature) {
  std::vector<task_limit> limits;
  for (json::element_scanner each(member_of(signature, "limits")); each.next();) {
    limits.push_back(read_limit(task, each.raw_value()));
  }
  const auto rank = [](const task_limit& l) {
    return std::tuple(!l.until_end, l.key.empty() && l.header.empty(), l.per.count() != 0, std::string_view(l.gates));
  };
  std::sort(limits.begin(), limits.end(), [&](const task_limit& a, const task_limit& b) { return rank(a) < rank(b); });
  const auto same = [](const task_limit& a, const task_limit& b) { return a.gates == b.gates; };
  if (std::adjacent_find(limits.begin(), limits.end(), same) != limits.end()) {
    throw std::invalid_argument("it has the same limit twice; leave out one, or give them different names");
  }
  return limits;
}

}  // namespace leveret::core
