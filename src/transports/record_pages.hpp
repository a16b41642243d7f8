/// Pages of the records of finished jobs, for searches. `transport::fetch` returns one for the id
/// `records<tab><part><tab><cursor>`, so that every store and every transport in front of one passes it on.
///
/// A page has the records that contain `part`, newest first. The id of each is followed by a tab and the cursor of the
/// page that starts with it. A store reads a limited number of records for each page, so a page may have none although
/// more follow. If more follow, its last chunk has no id, and the next cursor as its data.
///
/// Redis has no order and does not search: its pages have only the ids of all records.
#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "message/message.hpp"

namespace leveret::core {

inline constexpr std::size_t kRecordPageRows = 5000;
inline constexpr std::size_t kRecordPageBytes = 2u << 20;

struct record_page {
  std::string part;    ///< lower-case ASCII without `%`, `_` and `\`. It also matches upper case
  std::string cursor;  ///< empty: start with the newest record
};

/// Returns nullopt for the id of a message or a record.
[[nodiscard]] inline std::optional<record_page> record_page_of(std::string_view id) {
  constexpr std::string_view kStart = "records\t";
  if (id.substr(0, kStart.size()) != kStart) return std::nullopt;
  id.remove_prefix(kStart.size());
  const std::size_t tab = id.find('\t');
  if (tab == std::string_view::npos) return std::nullopt;
  return record_page{std::string(id.substr(0, tab)), std::string(id.substr(tab + 1))};
}

[[nodiscard]] inline result_chunk next_record_page(std::string cursor) { return {{}, {}, 0, 0, std::move(cursor)}; }

}  // namespace leveret::core
