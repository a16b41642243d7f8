// The part of store.hpp that removes results and records: at their time, or earlier at the cap.
#include <algorithm>
#include <sstream>

#include "transports/result_cap.hpp"
#include "transports/sqlite/file/gate_schema.hpp"
#include "transports/sqlite/store/argument_dropper.hpp"
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

namespace {

/// The cap drops this part of it more than it must, so that not every transaction has that work.
constexpr std::int64_t kSlackParts = 16'384;

struct oldest_row {
  std::int64_t n = 0;
  std::string message;
  bool is_record = false;
  std::int64_t first_line = 0;
};

std::optional<oldest_row> read_oldest(rows r) {
  if (!r.next()) return std::nullopt;
  return oldest_row{r.integer(0), std::string(r.text(1)), r.integer(2) != 0, r.integer(3)};
}

/// Removes the progress of a message's jobs, and lets the steps of its finished jobs expire.
void drop_traces(connection& db, const std::vector<std::string>& messages, unix_ms now) {
  // The character behind "/" is "0".
  statement reports(db, "DELETE FROM report WHERE kind = 'progress' AND id > ?1 || '/' AND id < ?1 || '0'");
  statement keys(db, "DELETE FROM once WHERE key > 'progress of ' || ?1 || '/' AND key < 'progress of ' || ?1 || '0'");
  for (const std::string& id : messages) {
    reports.run(id);
    keys.run(id);
  }
  if (!statement(db, sql::kHasGates).query().next()) return;
  statement steps(
      db, "UPDATE gate SET expires = ?2 WHERE job > ?1 || '/' AND job < ?1 || '0' AND +expires BETWEEN 1 AND ?3");
  for (const std::string& id : messages) steps.run(id, now, now + kFinishedGateStays.count());
}

}  // namespace

std::int64_t store::result_cap(unix_ms now) {
  auto cap = static_cast<std::int64_t>(std::min<std::uint64_t>(options_.result_cap_bytes, INT64_MAX));
  if (rows r = holder_.query(std::string_view(kCapKey), now); r.next() && r.integer(0) > 0) cap = r.integer(0);
  return cap;
}

bool store::results_to_trim(unix_ms now) {
  finds_expired_fast_ = db_.integer("SELECT count(*) FROM sqlite_schema WHERE name = 'result_by_expires'") > 0;
  has_expired_results_ = expired_results_.query(now, std::int64_t{1}).next();
  return has_expired_results_ || db_.integer("SELECT max(result_bytes) FROM state") > result_cap(now);
}

std::size_t store::drop_results(rows found) {
  std::vector<std::int64_t> numbers;
  while (found.next()) {
    numbers.push_back(found.integer(0));
    result_bytes_ -= found.count(1);
    state_changed_ = true;
  }
  for (const std::int64_t n : numbers) drop_result_.run(n);
  return numbers.size();
}

bool store::trim_results(unix_ms now, std::size_t limit) {
  load_state();
  if (finds_expired_fast_ || has_expired_results_) {
    has_expired_results_ = drop_results(expired_results_.query(now, static_cast<std::int64_t>(limit))) == limit;
    if (has_expired_results_) return true;
  }
  const std::int64_t cap = result_cap(now);
  return result_bytes_ > cap && drop_early(cap - cap / kSlackParts, now, limit);
}

// As drop_arguments and drop_early in results.sql, which explains them.
bool store::drop_early(std::int64_t down_to, unix_ms now, std::size_t limit) {
  std::int64_t dropped = 0;
  unix_ms time = 0;
  std::int64_t passed = 0;
  std::istringstream(exchange({kDroppedKey, {}, {}, {}}, now)) >> dropped >> time >> passed;
  dropped = std::clamp<std::int64_t>(dropped, 0, INT64_MAX / 4);
  const std::int64_t before = result_bytes_;

  const std::string state = exchange({kDroppedArgumentsKey, {}, {}, {}}, now);
  argument_dropper arguments(db_, state, std::min<std::int64_t>(before, INT64_MAX / 4) + dropped);
  arguments.measure(down_to, now);
  result_bytes_ -= arguments.drop(before - down_to, limit);
  state_changed_ = true;
  if (arguments.state() != state)
    add_claim(kDroppedArgumentsKey, arguments.state(), now + kDroppedKeyStays.count(), now);
  const bool has_paused = result_bytes_ > down_to && arguments.has_more();

  statement next(db_,
                 "SELECT n, iif(reply = ?2, substr(id, length('record ') + 1), id), reply = ?2, first_line FROM result "
                 "WHERE n > ?1 ORDER BY n LIMIT 1");
  statement one(db_, "SELECT n, length(data) FROM result WHERE n = ?1");
  statement all(db_, "SELECT n, length(data) FROM result WHERE id = ?1");
  statement others(db_, "SELECT 1 FROM (SELECT first_line FROM result WHERE id = ?1 LIMIT 10) WHERE first_line <> ?2");
  std::vector<std::string> gone;
  std::size_t steps = 0;
  for (oldest_row last; !has_paused; ++steps) {
    const std::optional<oldest_row> row = read_oldest(next.query(passed, kRecordAddress));
    if (!row) break;
    const bool belongs_to_last = last.is_record && !row->is_record && last.message == row->message;
    if ((steps >= limit || result_bytes_ <= down_to) && !belongs_to_last) break;
    last = *row;
    passed = last.n;
    if (last.is_record && others.query(last.message, last.first_line).next()) continue;
    drop_results(one.query(last.n));
    if (last.is_record || all.query(last.message).next()) continue;
    drop_results(all.query(record_id(last.message)));
    gone.push_back(last.message);
  }
  if (steps == 0 && result_bytes_ == before) return has_paused;
  if (!gone.empty()) drop_traces(db_, gone, now);
  has_dropped_early_ = true;
  dropped += before - result_bytes_;
  const std::string value = std::to_string(dropped) + ' ' + std::to_string(now) + ' ' + std::to_string(passed);
  add_claim(kDroppedKey, value, now + kDroppedKeyStays.count(), now);
  return has_paused || steps >= limit;
}

}  // namespace leveret::core::sqlite
