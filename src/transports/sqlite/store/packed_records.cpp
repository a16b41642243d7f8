#include "transports/sqlite/store/packed_records.hpp"

#include <algorithm>
#include <array>
#include <cstring>

#include "codec/scanner.hpp"

namespace leveret::core::sqlite {
namespace {

constexpr std::size_t kLeastPackedBytes = 32u << 10;
constexpr std::size_t kLongestPackedLine = 128;
constexpr std::string_view kPackedMember = R"(,"packed":)";
constexpr char kBetweenMiddles = '\x7f';

/// A search asks for letters, digits and `.@-`, so no run of them is cut. Nor is a character of several bytes.
bool is_word_byte(char c) {
  return (c >= '0' && c <= '9') || ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') || c == '.' || c == '@' || c == '-' ||
         (c & 0x80) != 0;
}

/// What is left of `lines` without `start` and `end` of each. Nullopt if a line lacks them, or more than half is left.
std::optional<std::string> middles_of(std::string_view lines, std::string_view start, std::string_view end) {
  const std::string joint = std::string(end) + '\n' + std::string(start);
  std::string middles(lines.size() / 2, '\0');
  char* to = middles.data();
  const char* const behind = lines.data() + lines.size();
  for (const char* from = lines.data() + start.size();;) {
    if (behind - from <= static_cast<std::ptrdiff_t>(end.size())) return std::nullopt;
    const char* const search = from + end.size();
    const auto* const feed =
        static_cast<const char*>(std::memchr(search, '\n', static_cast<std::size_t>(behind - search)));
    const char* const next = feed - end.size();
    const bool is_last = feed + 1 == behind;
    const std::size_t compared = is_last ? end.size() : joint.size();
    if (static_cast<std::size_t>(behind - next) < compared || std::memcmp(next, joint.data(), compared) != 0 ||
        next - from >= middles.data() + middles.size() - to) {
      return std::nullopt;
    }
    to = std::copy(from, next, to);
    if (is_last) break;
    *to++ = kBetweenMiddles;
    from = next + joint.size();
  }
  middles.resize(static_cast<std::size_t>(to - middles.data()));
  return middles;
}

}  // namespace

std::optional<std::string> pack_record(std::string_view record) {
  const std::size_t head = record.find("}\n");
  if (head == std::string_view::npos || record.size() - head < kLeastPackedBytes || record.back() != '\n') return {};
  const std::string_view lines = record.substr(head + 2);
  const std::string_view first = lines.substr(0, lines.find('\n'));
  std::string_view last = lines.substr(0, lines.size() - 1);
  last.remove_prefix(last.rfind('\n') + 1);
  if (first.size() > kLongestPackedLine || lines.find(kBetweenMiddles) != std::string_view::npos) return {};

  const std::size_t shorter = std::min(first.size(), last.size());
  std::size_t starts = 0;
  while (starts < shorter && first[starts] == last[starts]) ++starts;
  while (starts > 0 && is_word_byte(first[starts - 1])) --starts;
  std::size_t ends = 0;
  while (starts + ends < shorter && first[first.size() - 1 - ends] == last[last.size() - 1 - ends]) ++ends;
  while (ends > 0 && is_word_byte(first[first.size() - ends])) --ends;
  const std::string_view start = first.substr(0, starts);
  const std::string_view end = first.substr(first.size() - ends);
  const std::optional<std::string> middles = middles_of(lines, start, end);
  if (!middles || !json::is_utf8(first) || !json::is_utf8(*middles)) return {};

  std::string packed(record.substr(0, head));
  packed.append(kPackedMember).push_back('[');
  for (const std::string_view text : {start, end, std::string_view(*middles)}) {
    json::append_string(packed, text);
    packed.push_back(',');
  }
  packed.back() = ']';
  return packed.append("}\n");
}

std::string unpack_record(std::string_view stored) {
  const std::size_t member = stored.substr(0, stored.find('\n')).find(kPackedMember);
  if (member == std::string_view::npos) return std::string(stored);
  std::array<std::string, 3> texts;
  json::element_scanner elements(stored.substr(member + kPackedMember.size()));
  for (std::string& text : texts) {
    if (!elements.next() || !json::unescape(elements.raw_value(), text)) return std::string(stored);
  }
  const auto& [start, end, middles] = texts;
  std::string record(stored.substr(0, member));
  record.append("}\n");
  for (std::size_t from = 0; from <= middles.size();) {
    const std::size_t to = std::min(middles.find(kBetweenMiddles, from), middles.size());
    record.append(start).append(middles, from, to - from).append(end).push_back('\n');
    from = to + 1;
  }
  return record;
}

}  // namespace leveret::core::sqlite
