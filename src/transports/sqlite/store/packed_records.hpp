/// Stores the record of many short jobs without what all their lines have in common. Writing such a message a second
/// time would take longer than running its jobs.
///
/// The lines become a last member of the head: `"packed":[start, end, middles]`, with DEL between the middles. Programs
/// that do not know it see a record without lines. A search finds the same words in both forms.
#pragma once

#include <optional>
#include <string>
#include <string_view>

namespace leveret::core::sqlite {

/// Nullopt unless the record is large, its lines are short, and they share more than half of their bytes.
[[nodiscard]] std::optional<std::string> pack_record(std::string_view record);
/// Returns other data unchanged.
[[nodiscard]] std::string unpack_record(std::string_view stored);

}  // namespace leveret::core::sqlite
