#include "gates/headers.hpp"

#include <string_view>

#include "gates/fields.hpp"

namespace leveret::core {

std::string permits_text(const permits& held) {
  std::string text = held.ticket + '\n' + held.origin;
  for (const std::string& gate : held.gates) text.append("\n").append(gate);
  return text;
}

std::optional<permits> permits_of(const message& m) {
  const std::string* const header = m.headers.empty() ? nullptr : m.find_header(kHeaderPermit);
  if (header == nullptr) return std::nullopt;
  std::string_view text = *header;
  permits held;
  held.ticket = take_field(text, '\n');
  held.origin = take_field(text, '\n');
  while (!text.empty()) held.gates.emplace_back(take_field(text, '\n'));
  if (held.ticket.empty() || held.origin.empty() || held.gates.empty()) return std::nullopt;
  return held;
}

}  // namespace leveret::core
