/// What records keep and lists show of large values: their start and their size.
#pragma once

#include <string>
#include <string_view>

namespace leveret::core {

/// JSON of a few dozen KiB at most. Short parts stay as they are. A long string ends in `… (N bytes)`, with the size of
/// its JSON, and a long array or object in such a string.
[[nodiscard]] std::string shortened_value(std::string_view json);

/// Appends the lines of a message. A large job gets short values, and its size as the member `cut_from`.
void append_shortened(std::string& out, std::string_view lines);

}  // namespace leveret::core
