#include "codec/child_ends.hpp"

#include <algorithm>
#include <charconv>
#include <string>
#include <string_view>
#include <utility>

#include "codec/codec.hpp"
#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

bool skip_text(std::string_view& text, std::string_view expected) {
  if (text.substr(0, expected.size()) != expected) return false;
  text.remove_prefix(expected.size());
  return true;
}

std::uint32_t skip_number(std::string_view& text) {
  std::uint32_t number = 0;
  const auto read = std::from_chars(text.data(), text.data() + text.size(), number);
  text.remove_prefix(static_cast<std::size_t>(read.ptr - text.data()));
  return number;
}

}  // namespace

// A worker of this library has written the chunk, so its members have a fixed order.
std::vector<gate_entry> ends_of_children(const result_chunk& chunk) {
  std::vector<gate_entry> ends;
  if (!is_group_reply(chunk.reply)) return ends;
  const std::string gate = gate_of_reply(chunk.reply);
  const auto add_result = [&](std::uint32_t line, std::string_view json) {
    std::string value;
    append_result(value, line, json);
    value.pop_back();
    ends.push_back({gate, make_job_id(chunk.id, line), std::move(value)});
  };
  for (std::string_view data = chunk.data; !data.empty();) {
    const std::string_view whole = data.substr(0, data.find('\n'));
    data.remove_prefix(std::min(data.size(), whole.size() + 1));
    std::string_view rest = whole;
    if (!skip_text(rest, R"({"line":)")) continue;
    std::uint32_t line = skip_number(rest);
    if (skip_text(rest, R"(,"results":)")) {
      for (json::element_scanner each(rest); each.next();) add_result(line++, each.raw_value());
    } else if (skip_text(rest, R"(,"count":)")) {  // 0 in the note of a replay
      for (std::uint32_t count = skip_number(rest); count > 0; --count) add_result(line++, {});
    } else {
      ends.push_back({gate, make_job_id(chunk.id, line), std::string(whole), skip_text(rest, R"(,"state":)")});
    }
  }
  return ends;
}

}  // namespace leveret::core
