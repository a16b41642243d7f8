#include "message/claim.hpp"

#include <array>
#include <string_view>

#include "base/text.hpp"

namespace leveret::core {
namespace {

constexpr std::array<std::string_view, 3> kUntil{"window", "start", "end"};

}  // namespace

std::string claim_text(const claim& c) {
  std::string text(kUntil.at(static_cast<std::size_t>(c.until)));
  text.append(" ").append(std::to_string(c.expires)).append(" ").append(c.job).append(" ").append(c.key);
  return text;
}

std::optional<claim> read_claim(const std::string& text) {
  claim out;
  std::string_view rest = text;
  const std::string_view until = take_until(rest, ' ');
  std::size_t index = 0;
  while (index < kUntil.size() && kUntil.at(index) != until) ++index;
  if (index == kUntil.size()) return std::nullopt;
  out.until = static_cast<held_until>(index);
  const std::optional<unix_ms> expires = parse_number<unix_ms>(take_until(rest, ' '));
  if (!expires) return std::nullopt;
  out.expires = *expires;
  out.job = take_until(rest, ' ');
  out.key = rest;
  if (out.job.empty() || out.key.empty() || out.key.size() > kMaxClaimKey) return std::nullopt;
  return out;
}

std::optional<claim> claim_of(const message& m) {
  if (m.headers.empty()) return std::nullopt;
  const std::string* text = m.find_header(kHeaderClaim);
  return text == nullptr ? std::nullopt : read_claim(*text);
}

}  // namespace leveret::core
