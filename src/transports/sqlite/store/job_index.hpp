/// Finds the messages of jobs whose ids do not name them: retried, replayed and woken jobs, and those with chosen ids.
/// As in `store`, functions throw database_error. See docs/adr/0082-an-index-of-job-ids.md.
///
/// The table `job_index` has a row with the id and the message of each such job. It is not part of any schema version,
/// and the first step creates it. Steps read the messages in the order of their keys, whichever program wrote them.
/// The row with an empty id has the last key that they have read. Rows of removed messages go in later steps.
#pragma once

#include <cstddef>
#include <cstdint>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite {

class job_index {
 public:
  explicit job_index(connection& db) : db_(db) {}

  /// Adds the messages that had these jobs. Returns the key behind which messages are not indexed yet.
  [[nodiscard]] std::int64_t find(const std::vector<std::string>& jobs, std::set<std::int64_t>& found);
  /// Finds out whether a step is due because of what other programs have written.
  void check();
  [[nodiscard]] bool is_due() const noexcept { return is_due_; }
  /// Call this in each transaction, with the bytes of the messages that it has stored. It seldom does something.
  void step(std::size_t bytes);

 private:
  /// 0 if the file does not have the table.
  [[nodiscard]] std::int64_t last_indexed();
  [[nodiscard]] bool is_behind(std::int64_t last);
  /// Indexes some of the messages behind `last`. Returns the number of new rows.
  [[nodiscard]] std::size_t add_rows(std::int64_t last);
  /// Sets `stale_` to those of the next `count` rows whose messages are gone.
  void find_stale(std::size_t count);

  connection& db_;
  bool is_due_ = false;
  std::uint32_t changes_ = 0;  // the connection's count of changed rows at the last step
  std::size_t bytes_ = 0;      // stored since then
  std::string cursor_;         // the id behind which `find_stale` continues
  std::vector<std::pair<std::string, std::int64_t>> stale_;
};

}  // namespace leveret::core::sqlite
