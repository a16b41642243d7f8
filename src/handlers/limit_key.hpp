/// The text of a limit's key. Equal values get the same text, however their senders wrote them.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace leveret::core {

/// What the strings of a key stand for, if one value has several of them.
enum class key_type : std::uint8_t { any, uuid, decimal };

/// FNV-1a, because all machines must get the same number.
[[nodiscard]] std::uint64_t lasting_hash(std::string_view text);

/// `value` is valid JSON. A string loses its quotes, a number its needless zeros, and the members of objects are
/// sorted. The text has no control characters. A long one is cut, and gets a hash.
[[nodiscard]] std::string key_text(std::string_view value, key_type type);
/// The same for a string itself.
[[nodiscard]] std::string key_text_of_string(std::string_view text);

}  // namespace leveret::core
