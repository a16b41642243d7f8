/// A message's headers as one value of a database. For each header: the length of the name (u32, little endian), the
/// name, the length of the value, the value.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

[[nodiscard]] std::string encode_headers(const std::vector<header>& headers);
[[nodiscard]] std::vector<header> decode_headers(std::string_view blob);

}  // namespace leveret::core
