#include "transports/sqlite/store/argument_dropper.hpp"

#include <algorithm>
#include <sstream>
#include <string_view>

#include "codec/json_fields.hpp"
#include "codec/scanner.hpp"
#include "transports/sqlite/file/schema.hpp"

namespace leveret::core::sqlite {
namespace {

constexpr std::int64_t kBareRecordBytes = 160;
constexpr std::size_t kShortLineBytes = 128;
constexpr std::size_t kMeasuredAtOnce = 5000;       // records
constexpr std::size_t kShortenedAtOnce = 8u << 20;  // bytes
constexpr std::int64_t kMeasuresInACap = 16;
constexpr unix_ms kMeasureHolds = 600'000;

std::string line_without_arguments(std::string_view line) {
  constexpr std::string_view kDropped[] = {"args", "kwargs", "value_types", "foreign_object", "capped", "cut_from"};
  std::string rest;
  bool is_foreign = true;  // then the whole object is the argument
  for (json::member_scanner each(line); each.next();) {
    is_foreign = is_foreign && each.key() != "task";
    if (std::find(std::begin(kDropped), std::end(kDropped), each.key()) != std::end(kDropped)) continue;
    rest.append(each.raw_key()).append(":").append(each.raw_value()).append(",");
  }
  if (is_foreign) rest.clear();
  return '{' + rest + R"("args":["…"],"capped":true,"cut_from":)" + std::to_string(line.size()) + '}';
}

std::string record_without_arguments(std::string_view record) {
  std::string out = std::string(json::take_line(record)) + '\n';
  while (!record.empty()) {
    const std::string_view line = json::take_line(record);
    const std::string bare = line.size() > kShortLineBytes ? line_without_arguments(line) : std::string();
    out.append(!bare.empty() && bare.size() < line.size() ? std::string_view(bare) : line).push_back('\n');
  }
  return out;
}

}  // namespace

argument_dropper::argument_dropper(connection& db, const std::string& state, std::int64_t ever) : db_(db), ever_(ever) {
  std::istringstream(state) >> passed_ >> edge_ >> room_ >> level_ >> until_;
}

void argument_dropper::measure(std::int64_t cap, unix_ms now) {
  if (room_ <= 0) {
    if (now < until_ && (passed_ < edge_ || ever_ <= level_)) return;
    edge_ = INT64_MAX;
    room_ = cap / 2 + 1;
  }
  level_ = ever_ + cap / kMeasuresInACap;
  until_ = now + kMeasureHolds;
  statement newest(db_, "SELECT n, length(data) FROM result WHERE reply = ?1 AND n > ?2 AND n <= ?3 ORDER BY n DESC");
  rows r = newest.query(kRecordAddress, passed_, edge_);
  for (std::size_t read = 1; r.next(); ++read) {
    room_ -= std::clamp<std::int64_t>(r.count(1) - kBareRecordBytes, 0, room_);
    edge_ = r.integer(0) - (room_ > 0 ? 1 : 0);
    if (room_ == 0 || read == kMeasuredAtOnce) return;
  }
  edge_ = passed_;
  room_ = 0;
}

std::int64_t argument_dropper::drop(std::int64_t excess, std::size_t limit) {
  if (room_ > 0 || passed_ >= edge_) return 0;
  statement oldest(db_, "SELECT n, data FROM result WHERE reply = ?1 AND n > ?2 AND n <= ?3 ORDER BY n LIMIT 1");
  // After an UPDATE, SQLite would not merge the pages that have become empty.
  statement remove(db_, "DELETE FROM result WHERE n = ?1 RETURNING id, first_line, last_line, expires");
  statement add(db_, sql::kAddResult);
  std::int64_t freed = 0;
  for (std::size_t bytes = 0; passed_ < edge_ && freed < excess && bytes < kShortenedAtOnce && limit > 0; --limit) {
    std::string bare;
    std::size_t size = 0;
    if (rows r = oldest.query(kRecordAddress, passed_, edge_); r.next()) {
      passed_ = r.integer(0);
      size = r.blob(1).size();
      bare = record_without_arguments(r.blob(1));
    } else {
      passed_ = edge_;
    }
    bytes += size;
    if (bare.size() >= size) continue;
    if (rows r = remove.query(passed_); r.next()) {
      add.run(passed_, kRecordAddress, r.text(0), r.integer(1), r.integer(2), r.integer(3), blob_view{bare});
      freed += static_cast<std::int64_t>(size - bare.size());
    }
  }
  return freed;
}

std::string argument_dropper::state() const {
  std::string text = std::to_string(passed_);
  for (const std::int64_t number : {edge_, room_, level_, until_}) text.append(" ").append(std::to_string(number));
  return text;
}

}  // namespace leveret::core::sqlite
